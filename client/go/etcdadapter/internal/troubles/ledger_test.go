//go:build linux

package troubles

import (
	"maps"
	"slices"
	"strings"
	"sync"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A ledger holds the acknowledged writes. Each key but the quiet one is put only once.
type ledger struct {
	quietRevisions []int64

	mu        sync.Mutex
	revisions map[string]int64
	latestKey string
}

func (l *ledger) acknowledge(key string, revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.revisions[key] = revision; revision > l.revisions[l.latestKey] {
		l.latestKey = key
	}
}

func (l *ledger) latest() (key string, revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latestKey, l.revisions[l.latestKey]
}

func (l *ledger) acknowledged() map[string]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.revisions)
}

// verify compares what the clients have seen with each member's store.
func (w *workload) verify() {
	t, ctx := w.t, tc.Context(w.t)
	for _, m := range w.cluster.members {
		operator := m.connectOperator()
		defer operator.Close()
		w.verifyEvents(busyPrefix, w.verifyWrites(m.name, operator))
		revision := tc.Must(operator.Put(ctx, quietKey, m.name))(t).Header.Revision
		w.ledger.quietRevisions = append(w.ledger.quietRevisions, revision)
		w.verifyEvents(quietKey, w.ledger.quietRevisions)
		for _, s := range w.sessions {
			if tc.Must(operator.TimeToLive(ctx, clientv3.LeaseID(s.lease.Load())))(t).TTL < 0 {
				t.Errorf("the session of %s has expired unnoticed", s.client)
			}
		}
	}
	w.journal.log("%d puts were acknowledged, and the history begins at %d", len(w.ledger.acknowledged()), w.compacted.Load())
}

// verifyWrites returns the revisions of the busy keys, which include puts of unknown outcome.
func (w *workload) verifyWrites(member string, operator *clientv3.Client) (busy []int64) {
	missing := w.ledger.acknowledged()
	for _, stored := range tc.Must(operator.Get(tc.Context(w.t), writtenPrefix, clientv3.WithPrefix()))(w.t).Kvs {
		key := string(stored.Key)
		if stored.Version != 1 {
			w.t.Errorf("%s has applied the put of %s %d times", member, key, stored.Version)
		}
		if missing[key] == stored.ModRevision {
			delete(missing, key)
		}
		if strings.HasPrefix(key, busyPrefix) {
			busy = append(busy, stored.ModRevision)
		}
	}
	if len(missing) > 0 {
		w.t.Fatalf("%s lacks acknowledged puts: %v", member, missing)
	}
	slices.Sort(busy)
	return busy
}

func (w *workload) verifyEvents(key string, want []int64) {
	w.verifyEventsOf(slices.DeleteFunc(slices.Clone(w.watches), func(each *watch) bool { return each.key != key }), want)
}

func (w *workload) verifyEventsOf(watches []*watch, want []int64) {
	for _, each := range watches {
		if got := each.await(w.t, slices.Max(want)); !slices.Equal(got, want) {
			w.t.Errorf("the %s of %s has the wrong events:\ngot  %v\nwant %v", each.operation, each.client, got, want)
		}
	}
}
