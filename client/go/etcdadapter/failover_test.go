package etcdadapter

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var faults = flag.Int("faults", 6, "the number of kills, freezes and resets in the test of exactly-once writes")

// A team is the writers that use one kind of client.
type team struct {
	name    string
	clients []*v3.Client
	writes  []int64 // by writer
	// allowed rations the writes, or each restart would replay a longer log.
	allowed       chan struct{}
	done, unknown atomic.Int64
	wrong         atomic.Pointer[string]
}

// write runs transactions that each raise a key's version, and return the one before.
func (team *team) write(ctx context.Context, writer int) {
	c, key := team.clients[writer%len(team.clients)], fmt.Sprint(team.name, "/", writer)
	for range team.allowed {
		r, err := c.Txn(ctx).Then(v3.OpPut(key, "", v3.WithPrevKV())).Commit()
		if err != nil {
			team.unknown.Add(1)
			team.wrong.CompareAndSwap(nil, new(err.Error()))
			continue
		}
		if before := r.Responses[0].GetResponsePut().GetPrevKv().GetVersion(); before != team.writes[writer] {
			team.wrong.CompareAndSwap(nil, new(fmt.Sprintf("%s had %d versions after %d writes", key, before, team.writes[writer])))
		}
		team.writes[writer]++
		team.done.Add(1)
	}
}

// The same program runs with the Go client, through the adapter, and with etcd's client.
func TestWritesApplyExactlyOnceThroughKillsFreezesAndResets(t *testing.T) {
	const writers, clients, round = 256, 8, 3 * 256
	cluster := tc.Start(t, tc.Options{Voters: 3})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute+time.Duration(*faults)*20*time.Second)
	config, ids := v3.Config{Logger: zap.NewNop()}, map[*tc.Member]uint64{}
	for _, m := range cluster.Members {
		config.Endpoints, ids[m] = append(config.Endpoints, m.Address(tc.Etcd)), m.ID()
	}
	own, etcds := &team{name: "own"}, &team{name: "etcd"}
	var running sync.WaitGroup
	finish := sync.OnceFunc(func() {
		close(own.allowed)
		close(etcds.allowed)
		running.Wait()
	})
	own.allowed, etcds.allowed = make(chan struct{}, *faults*round), make(chan struct{}, *faults*round)
	defer finish()
	defer cancel()
	for team, newClient := range map[*team]func(v3.Config) (*v3.Client, error){own: New, etcds: v3.New} {
		team.writes = make([]int64, writers)
		for range clients {
			c := tc.Must(newClient(config))(t)
			defer c.Close()
			team.clients = append(team.clients, c)
		}
		for writer := range writers {
			running.Go(func() { team.write(ctx, writer) })
		}
	}
	awaitCalls := func(count int) {
		for ; own.done.Load()+own.unknown.Load() < int64(count); time.Sleep(time.Millisecond) {
			tc.Check(t, ctx.Err())
		}
	}
	for fault := range *faults {
		awaitCalls(fault * round)
		m := cluster.Members[rand.IntN(3)]
		if fault%2 == 0 {
			m = cluster.Leader("default")
		}
		for range round {
			own.allowed <- struct{}{}
			etcds.allowed <- struct{}{}
		}
		awaitCalls(fault*round + 1)
		switch fault % 3 {
		case 0:
			m.Kill()
			m.OtherVoter().Ensure("put killed " + m.String())
			m.Start()
		case 1:
			m.Signal(syscall.SIGSTOP)
			time.Sleep(rand.N(3 * time.Second))
			m.Signal(syscall.SIGCONT)
		default:
			cluster.Reset(m, ids[m])
		}
		cluster.AwaitVoters()
	}
	finish()
	applied := map[*team]int64{}
	for _, team := range []*team{own, etcds} {
		for _, kv := range tc.Must(own.clients[0].Get(ctx, team.name+"/", v3.WithPrefix()))(t).Kvs {
			applied[team] += kv.Version
		}
		t.Logf("%s client, %d faults: %d writes acknowledged, %d in the store, %d errors or unknown outcomes",
			team.name, *faults, team.done.Load(), applied[team], team.unknown.Load())
	}
	if wrong := own.wrong.Load(); wrong != nil {
		t.Fatal(*wrong)
	}
	tc.Same(t, applied[own], own.done.Load())
	tc.Same(t, etcds.unknown.Load() > 0, true)
}

func TestFleetWithAUserEachKeepsItsSessionsWhenAMemberIsKilled(t *testing.T) {
	const clients, ttl = 120, 10 * time.Second
	cluster := tc.Start(t, tc.Options{Voters: 3, Secure: true, DefaultBcryptCost: true})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	root := tc.Must(dial(t, cluster, "root"))(t)
	fleet, sessions, byMember := make([]*corestone.Client, clients), make([]*corestone.Session, clients), map[uint64]int{}
	for i := range fleet {
		config := corestone.Config{Endpoints: cluster.Endpoints(), TLS: cluster.TLS, Username: fmt.Sprint("u", i), Password: tc.Password}
		tc.Must(root.UserAdd(ctx, config.Username, tc.Password))(t)
		tc.Must(root.UserGrantRole(ctx, config.Username, "root"))(t)
		fleet[i] = tc.Must(corestone.Connect(ctx, config))(t)
		defer fleet[i].Close()
	}
	for i, c := range fleet {
		sessions[i] = tc.Must(c.NewSession(ctx, ttl))(t)
		byMember[tc.Must(c.Range(ctx, corestone.RangeRequest{Key: "k"}))(t).MemberID]++
	}
	t.Log("clients by member:", byMember)
	for _, count := range byMember {
		tc.Same(t, count <= clients/2, true)
	}
	leader := cluster.Leader("default")
	leader.Kill()
	// Each session must be renewed for twice its time to live.
	goal := time.Now().Add(3 * ttl)
	for _, s := range sessions {
		tc.Until(t, func() bool { return s.Err() != nil || s.Deadline().After(goal) })
		tc.Check(t, s.Err())
	}
}
