// These tests use etcd's own client, in numbers that only the nightly run has time for.

package etcdadapter

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// together runs f count times at once, and ends the test with the errors by their number.
func together(t *testing.T, count int, f func(int) error) {
	t.Helper()
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		failed = map[string]int{}
	)
	for i := range count {
		wg.Go(func() {
			if err := f(i); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed[err.Error()]++
			}
		})
	}
	if wg.Wait(); len(failed) > 0 {
		t.Fatal(failed)
	}
}

func dial(t *testing.T, cluster *tc.Cluster, user string) (*v3.Client, error) {
	config := v3.Config{Endpoints: cluster.GRPCEndpoints(), DialTimeout: time.Minute, Logger: zap.NewNop()}
	if user != "" {
		config.Username, config.Password = user, tc.Password
	}
	c, err := v3.New(config)
	if err == nil {
		t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func TestFleetKeepsItsWatchesAndSessionsThroughRestarts(t *testing.T) {
	const clients, users = 1000, 20
	cluster := tc.Start(t, tc.Options{Voters: 3, Secure: true, DefaultBcryptCost: true})
	cluster.Ensure("role add app")
	cluster.Ensure("role grant-permission app readwrite k --prefix")
	for user := range users {
		cluster.Ensure(fmt.Sprintf("user add u%d:%s", user, tc.Password))
		cluster.Ensure(fmt.Sprintf("user grant-role u%d app", user))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	watches, sessions := make([]v3.WatchChan, clients), make([]*concurrency.Session, clients)
	together(t, clients, func(i int) error {
		c, err := dial(t, cluster, fmt.Sprint("u", i%users))
		if err != nil {
			return err
		}
		watches[i] = c.Watch(ctx, "k", v3.WithCreatedNotify())
		if created := <-watches[i]; !created.Created {
			return fmt.Errorf("the watch was not created: %v", created.Err())
		}
		sessions[i], err = concurrency.NewSession(c, concurrency.WithTTL(60))
		return err
	})
	expectEvent := func(value string) {
		cluster.Ensure("put k " + value)
		together(t, clients, func(i int) error {
			for response := range watches[i] {
				if err := response.Err(); err != nil {
					return err
				}
				if events := response.Events; len(events) > 0 && string(events[len(events)-1].Kv.Value) == value {
					return nil
				}
			}
			return fmt.Errorf("the watch ended before %s", value)
		})
	}
	expectEvent("start")
	for _, m := range cluster.Members {
		m.Signal(syscall.SIGTERM)
		m.Wait()
		m.Start()
		cluster.AwaitVoters()
		expectEvent(m.String())
	}
	leader := cluster.Leader("default")
	leader.Kill()
	leader.Start()
	cluster.AwaitVoters()
	expectEvent("killed")
	// A session that is no longer renewed ends within its TTL.
	time.Sleep(65 * time.Second)
	together(t, clients, func(i int) error {
		select {
		case <-sessions[i].Done():
			return fmt.Errorf("a session was lost")
		default:
			_, err := sessions[i].Client().Put(ctx, fmt.Sprint("k", i), "", v3.WithLease(sessions[i].Lease()))
			return err
		}
	})
}

func TestFleetWritesAllAtOnce(t *testing.T) {
	for _, burst := range []struct{ voters, clients, puts, size int }{
		{1, 100, 1, 1 << 20}, {3, 100, 1, 1 << 20}, {1, 100, 300, 100}, {3, 100, 300, 100},
	} {
		t.Run(fmt.Sprintf("%+v", burst), func(t *testing.T) {
			cluster := tc.Start(t, tc.Options{Voters: burst.voters})
			ctx, value := tc.Context(t), strings.Repeat("v", burst.size)
			clients := make([]*v3.Client, burst.clients)
			together(t, burst.clients, func(i int) (err error) {
				if clients[i], err = dial(t, cluster, ""); err == nil {
					_, err = clients[i].Get(ctx, "k")
				}
				return err
			})
			together(t, burst.clients*burst.puts, func(i int) error {
				return tc.ErrorOf(clients[i%burst.clients].Put(ctx, fmt.Sprint("k", i), value))
			})
		})
	}
}
