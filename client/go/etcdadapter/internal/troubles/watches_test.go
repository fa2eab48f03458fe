//go:build linux

package troubles

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"corestone.example/corestone/etcdadapter/internal/responses"
	tc "corestone.example/corestone/internal/testcluster"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A watcher is a client of any library, as far as it watches.
type watcher struct {
	client string
	isOurs bool
	// follow passes on the responses from a revision on, or from now for 0, until the watch ends.
	follow func(ctx context.Context, into *watch, from int64) error
}

// A watch collects the events under a prefix.
type watch struct {
	watcher
	operation, key               string
	requiresLeader, asksProgress bool
	tally                        *tally
	position                     responses.Position // only the goroutine that has opened the watch uses it

	hasBegun  atomic.Bool
	mu        sync.Mutex
	revisions []int64
}

var watchedKeys = map[string]string{"busy-watch": busyPrefix, "quiet-watch": quietKey}

func (w *workload) newWatch(by watcher, operation, key string) *watch {
	return &watch{watcher: by, operation: operation, key: key, tally: w.tally}
}

func (w *workload) addWatches(c client) {
	by := watcher{c.name, c.isOurs, c.follow}
	w.watchers = append(w.watchers, by)
	for operation, key := range watchedKeys {
		withLeader, withProgress := w.newWatch(by, operation+"+leader", key), w.newWatch(by, operation+"+progress", key)
		withLeader.requiresLeader, withProgress.asksProgress = true, true
		w.watches = append(w.watches, w.newWatch(by, operation, key), withLeader, withProgress)
	}
}

func (c client) follow(ctx context.Context, into *watch, from int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if into.requiresLeader {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithCreatedNotify()}
	if into.asksProgress {
		options = append(options, clientv3.WithProgressNotify())
	}
	for response := range c.Watch(ctx, into.key, options...) {
		into.receive(&response)
		if err := response.Err(); err != nil {
			return err
		}
		into.hasBegun.Store(true)
	}
	return errors.New("the channel was closed without an error")
}

// startWatches returns once each watch will get every later write.
func (w *workload) startWatches() {
	for _, each := range w.watches {
		w.workers.Go(func() { w.keepOpen(each) })
	}
	for _, each := range w.watches {
		tc.Until(w.t, each.hasBegun.Load)
	}
}

// keepOpen opens the watch again after each error.
func (w *workload) keepOpen(each *watch) {
	// The quiet key does not change during the troubles, so skipping ahead stands for listing it again.
	for from := int64(0); w.pace(reopenDelay); from = max(each.last(), w.deliveredRevision()) + 1 {
		err := each.open(w.t.Context(), from)
		w.journal.record(each.client, each.operation, err)
		// Unlike etcd's client, corestone's keep their place through a restart too.
		if each.isOurs && kindOf(err) == rpctypes.ErrCompacted.Error() {
			w.t.Errorf("the %s of %s has lost its place", each.operation, each.client)
		}
	}
}

// deliveredRevision returns how far the slowest busy watch is.
func (w *workload) deliveredRevision() int64 {
	revision := int64(math.MaxInt64)
	for _, each := range w.watches {
		if each.key == busyPrefix {
			revision = min(revision, each.last())
		}
	}
	return revision
}

// open returns when the watch ends.
func (w *watch) open(ctx context.Context, from int64) error {
	w.position.Open(from)
	return w.follow(ctx, w, from)
}

func (w *watch) receive(response *clientv3.WatchResponse) {
	w.tally.record(w, response)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, event := range response.Events {
		w.revisions = append(w.revisions, event.Kv.ModRevision)
	}
}

func (w *watch) last() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.revisions) == 0 {
		return 0
	}
	return w.revisions[len(w.revisions)-1]
}

// await waits until the watch has reached a revision, and returns those of its events up to there.
func (w *watch) await(t *testing.T, revision int64) []int64 {
	tc.Eventually(t, func() error {
		if last := w.last(); last < revision {
			return fmt.Errorf("the %s of %s stays at revision %d, before %d", w.operation, w.client, last, revision)
		}
		return nil
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.revisions), func(r int64) bool { return r > revision })
}
