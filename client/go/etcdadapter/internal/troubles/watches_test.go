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

	tc "corestone.example/corestone/internal/testcluster"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A watch collects the events under a prefix, and is opened again after each error.
type watch struct {
	client, operation, key string
	isOurs                 bool
	// follow delivers the events from a revision on, or from now for 0, until the watch ends.
	follow func(ctx context.Context, into *watch, from int64) error

	hasBegun  atomic.Bool
	mu        sync.Mutex
	revisions []int64
}

var watchedKeys = map[string]string{"busy-watch": busyPrefix, "quiet-watch": quietKey}

func (w *workload) addWatches(c client) {
	withLeader := func(ctx context.Context, into *watch, from int64) error {
		return c.follow(clientv3.WithRequireLeader(ctx), into, from)
	}
	for operation, key := range watchedKeys {
		w.watches = append(w.watches,
			&watch{client: c.name, operation: operation, key: key, isOurs: c.isOurs, follow: c.follow},
			&watch{client: c.name, operation: operation + "+leader", key: key, isOurs: c.isOurs, follow: withLeader})
	}
}

func (c client) follow(ctx context.Context, into *watch, from int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for response := range c.Watch(ctx, into.key, clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithCreatedNotify()) {
		if err := response.Err(); err != nil {
			return err
		}
		if c.isOurs && response.IsProgressNotify() {
			return errors.New("a progress notice that was not requested")
		}
		into.hasBegun.Store(true)
		for _, event := range response.Events {
			into.deliver(event.Kv.ModRevision)
		}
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

func (w *workload) keepOpen(each *watch) {
	// The quiet key does not change during the troubles, so skipping ahead stands for listing it again.
	for from := int64(0); w.pace(reopenDelay); from = max(each.last(), w.deliveredRevision()) + 1 {
		err := each.follow(w.t.Context(), each, from)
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

func (w *watch) deliver(revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.revisions = append(w.revisions, revision)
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
