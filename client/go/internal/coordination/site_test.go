package coordination

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
)

// The member after the voters is a learner.
const voters = 3

// Any 14 seeds in a row begin with each fault in both kinds of keyspace.
func TestLocksLeasesAndCachesOutlastTheFaultsOfOneMember(t *testing.T) {
	var first, end int
	tc.Must(fmt.Sscanf(cmp.Or(os.Getenv("CORESTONE_TEST_SEEDS"), "0..2"), "%d..%d", &first, &end))(t)
	tc.Same(t, first < end, true)
	for seed := first; seed < end; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			s := newSite(t, seed)
			step := 1 + s.random.IntN(len(faults)-1)
			s.startServices()
			s.startContenders()
			s.disturb("all clients have started")
			for _, number := range []int{seed, seed + step} {
				// This varies where a fault falls between two probes and two renewals.
				time.Sleep(upTo(s.random, 3*time.Second))
				s.inflict(faults[number%len(faults)])
			}
			s.conclude()
		})
	}
}

// A site is the cluster and the clients of one seed.
type site struct {
	oracle
	cluster *tc.Cluster
	ctx     context.Context
	random  *rand.Rand // only for the test's own goroutine
	tasks   sync.WaitGroup

	locksMu sync.Mutex
	locks   map[string][]*corestone.Lock
}

func newSite(t *testing.T, seed int) *site {
	s := &site{
		oracle:  oracle{t: t, began: time.Now(), reached: map[string]int64{}},
		cluster: tc.Start(t, tc.Options{Voters: voters, Secure: true, Shards: seed % 2 * 2}),
		ctx:     t.Context(), random: rand.New(rand.NewPCG(uint64(seed), 0)), locks: map[string][]*corestone.Lock{},
	}
	t.Cleanup(s.tasks.Wait)
	s.cluster.NewMember().JoinAsLearner()
	return s
}

// spawn runs a task that must last until the test ends.
func (s *site) spawn(name string, task func() error) {
	s.tasks.Go(func() {
		err := task()
		s.require(s.ctx.Err() != nil, "%s has ended: %v", name, err)
	})
}

// connect returns a client whose endpoints are first, and then the others in a random order.
func (s *site) connect(caller tc.Caller, first *tc.Member) *corestone.Client {
	config := corestone.Config{
		Endpoints: []string{first.Address(caller)}, Keyspace: s.cluster.Keyspace,
		TLS: s.cluster.TLS, Username: "root", Password: tc.Password,
	}
	for _, i := range s.random.Perm(len(s.cluster.Members)) {
		config.Endpoints = append(config.Endpoints, s.cluster.Members[i].Address(caller))
	}
	c := tc.Must(corestone.Connect(s.ctx, config))(s.t)
	s.t.Cleanup(func() { c.Close() })
	return c
}

// prepare makes a write that sets a client up. Leaders move to balance the members, which can interrupt it.
func prepare[Request, Response any](s *site, write func(context.Context, Request) (Response, error), r Request) Response {
	for began := time.Now(); ; time.Sleep(pollInterval) {
		if response, err := write(s.ctx, r); !errors.Is(err, corestone.ErrOutcomeUnknown) || time.Since(began) > recoveryMax {
			return tc.Must(response, err)(s.t)
		}
	}
}

// insist repeats a write after each error. The caller's expectation bounds the time.
func insist[Request, Response any](s *site, write func(context.Context, Request) (Response, error), r Request) (Response, error) {
	for ; ; time.Sleep(pollInterval) {
		response, err := write(s.ctx, r)
		if err == nil || s.ctx.Err() != nil {
			return response, err
		}
		s.trace("%v", err)
	}
}

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

func oneOf[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }
