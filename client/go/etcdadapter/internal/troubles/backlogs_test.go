//go:build linux

package troubles

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A header can be ahead of a watch's events only while the member has more to deliver. The steady load
// is too light for that, so each seed causes two brief backlogs.

const (
	replayedPrefix = application + "/replayed/"
	popularPrefix  = application + "/popular/"
)

// replayHistory has each client read a few events from among 4,096, which is about three times as many as
// corestone reads in one step. Transactions make those cheap to write.
func (w *workload) replayHistory(operator *clientv3.Client) {
	const transactions, putsEach = 32, 128
	puts := []clientv3.Op{clientv3.OpPut(replayedPrefix, "")}
	for len(puts) < putsEach {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(application, "/unwatched/", len(puts)), ""))
	}
	var revisions []int64
	for range transactions {
		revisions = append(revisions, tc.Must(operator.Txn(tc.Context(w.t)).Then(puts...).Commit())(w.t).Header.Revision)
	}
	var watches []*watch
	for _, each := range w.watchers {
		watches = append(watches, w.newWatch(each, "replayed-watch", replayedPrefix))
	}
	defer w.openBriefly(watches, revisions[0])()
	w.verifyEventsOf(watches, revisions)
}

// crowdPrefix makes bursts of puts under so many watches that corestone needs several steps for each burst.
func (w *workload) crowdPrefix(operator *clientv3.Client) {
	const crowd, bursts, putsEach = 300, 2, 32
	var watches []*watch
	for range crowd {
		watches = append(watches, w.newWatch(w.watchers[0], "popular-watch", popularPrefix))
	}
	defer w.openBriefly(watches, 0)()
	var revisions []int64
	for range bursts {
		revisions = append(revisions, w.putAtOnce(operator, popularPrefix, putsEach)...)
		w.verifyEventsOf(watches, revisions)
	}
}

// putAtOnce returns the revisions of its puts, in order.
func (w *workload) putAtOnce(operator *clientv3.Client, key string, count int) []int64 {
	ctx, revisions, failures := tc.Context(w.t), make([]int64, count), make([]error, count)
	var calls sync.WaitGroup
	for number := range count {
		calls.Go(func() {
			response, err := operator.Put(ctx, key, "")
			if failures[number] = err; err == nil {
				revisions[number] = response.Header.Revision
			}
		})
	}
	calls.Wait()
	tc.Check(w.t, errors.Join(failures...))
	slices.Sort(revisions)
	return revisions
}

// openBriefly returns once the watches have begun. There is no trouble yet, so none may end before it is closed.
func (w *workload) openBriefly(watches []*watch, from int64) (closeAll func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	for _, each := range watches {
		w.workers.Go(func() {
			if err := each.open(ctx, from); ctx.Err() == nil {
				w.t.Errorf("the %s of %s has ended: %v", each.operation, each.client, err)
			}
		})
	}
	for _, each := range watches {
		tc.Until(w.t, each.hasBegun.Load)
	}
	return cancel
}
