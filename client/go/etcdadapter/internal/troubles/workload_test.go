//go:build linux

package troubles

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"corestone.example/corestone/etcdadapter"
	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	quietKey      = application + "/quiet"
	writtenPrefix = application + "/written/"
	busyPrefix    = writtenPrefix + "busy/"

	// retention must exceed the longest trouble plus the interval at which corestone's clients
	// refresh the revision of a quiet watch.
	retention = 20 * time.Second
	// reopenDelay paces a client whose watch or session has ended.
	reopenDelay = 200 * time.Millisecond
)

// A client has etcd's API. It is named after its library and its member.
type client struct {
	*clientv3.Client
	name   string
	isOurs bool
}

// A workload is all clients of a cluster. They run until the test ends.
type workload struct {
	t         *testing.T
	cluster   *cluster
	journal   *journal
	tally     *tally
	ledger    ledger
	workers   sync.WaitGroup
	clients   []client
	callers   []*caller
	watchers  []watcher
	watches   []*watch // those that stay open
	sessions  []*session
	compacted atomic.Int64
}

// startWorkload returns once the last event of the quiet watches has left the history.
func startWorkload(t *testing.T, c *cluster, j *journal, y *tally) *workload {
	w := &workload{t: t, cluster: c, journal: j, tally: y, ledger: ledger{revisions: map[string]int64{}}}
	w.clients = w.connectClients()
	operator := tc.Must(clientv3.New(clientConfig("root", c.endpoints()...)))(t)
	t.Cleanup(func() { operator.Close() })
	t.Cleanup(w.workers.Wait)
	for _, each := range w.clients {
		w.addWatches(each)
		w.hold(each.name, each.holdLease)
	}
	if !*onEtcd {
		w.addRustClients()
	}
	w.startWatches()
	for _, each := range w.clients {
		w.startCalls(each)
	}
	quietSince := tc.Must(operator.Put(tc.Context(t), quietKey, "first"))(t).Header.Revision
	w.ledger.quietRevisions = append(w.ledger.quietRevisions, quietSince)
	w.workers.Go(func() { w.compact(operator) })
	// These use the wait for the first compaction, so they do not lengthen the seed.
	w.replayHistory(operator)
	w.crowdPrefix(operator)
	j.log("the backlogs are delivered")
	tc.Until(t, func() bool { return w.compacted.Load() > quietSince+1 })
	w.awaitRecovery()
	return w
}

func (w *workload) connectClients() (clients []client) {
	t, c := w.t, w.cluster
	add := func(name string, isOurs bool, connected *clientv3.Client) {
		t.Cleanup(func() { connected.Close() })
		clients = append(clients, client{connected, name, isOurs})
	}
	add("etcd@all", false, tc.Must(clientv3.New(clientConfig(c.user, c.endpoints()...)))(t))
	for _, m := range c.members {
		config := clientConfig(c.user, m.clientURL())
		add("etcd@"+m.name, false, tc.Must(clientv3.New(config))(t))
		if !*onEtcd {
			// One of these begins at each member, and may then move.
			ours := tc.Must(etcdadapter.New(config))(t)
			add("go@"+m.name, true, ours)
			tc.Must(ours.Get(tc.Context(t), quietKey))(t)
			ours.SetEndpoints(c.endpoints()...)
		}
	}
	return clients
}

// pace waits, and returns false if the test has ended.
func (w *workload) pace(interval time.Duration) bool {
	select {
	case <-time.After(interval):
		return true
	case <-w.t.Context().Done():
		return false
	}
}

// compact discards what every busy watch had received at least the retention ago.
func (w *workload) compact(operator *clientv3.Client) {
	const interval = 2 * time.Second
	var revisions []int64
	for w.pace(interval) {
		revisions = append(revisions, w.deliveredRevision())
		due := len(revisions) - 1 - int(retention/interval)
		if due < 0 || revisions[due] <= w.compacted.Load() {
			continue
		}
		w.tally.expectCompaction(revisions[due])
		// Compactions are too few to record their errors, and the next makes up for one that fails.
		ctx, cancel := context.WithTimeout(w.t.Context(), interval)
		if _, err := operator.Compact(ctx, revisions[due]); err == nil {
			w.compacted.Store(revisions[due])
		}
		cancel()
	}
}

// awaitRecovery waits until every client works again, and no call from the trouble can still fail.
func (w *workload) awaitRecovery() {
	// Calls from the recovery can be lost too, so a second round waits for those.
	for range 2 {
		since := time.Now()
		for _, c := range w.callers {
			tc.Eventually(w.t, func() error { return c.checkRecovery(since) })
		}
	}
	_, revision := w.ledger.latest()
	for _, each := range w.watches {
		if each.key == busyPrefix {
			each.await(w.t, revision)
		}
	}
	for _, each := range w.sessions {
		tc.Until(w.t, func() bool { return each.lease.Load() != 0 })
	}
}
