package corestone

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"
)

const (
	// lookInterval is how often a waiter checks that the first in line takes what is free.
	lookInterval = 8 * time.Second
	// turnTimeout is how long the first in line may leave a key unclaimed.
	turnTimeout = 500 * time.Millisecond
	// freeTimeout is how long a key may be free while the first in line keeps changing, as when the sessions of
	// dead waiters expire.
	freeTimeout = time.Second
)

// A waiter is one call's place in the line of a queue or a semaphore. Only the first in line watches the jobs,
// and each of the others watches the waiter before it. See docs/design/coordination.md.
//
// Invariant: the line only saves work and orders the turns. A claim alone decides who has a job, so a key that
// is missing from the line, or left behind in it, costs only time.
type waiter struct {
	*claimer
	key      string // empty until it has to wait
	hasPlace bool   // its key was not refused
	nextLook time.Time
	// usualExcess is the number of jobs less that of marks while no job is free. It is 0, unless a job was
	// deleted while it was held.
	usualExcess int64
	freeSince   time.Time // since when each of its looks has found a free key
	passed      KeyValue  // the first in line, if this waiter is claiming before its turn
}

// A suspect is a first in line that was seen beside a free key.
type suspect struct {
	key   string
	since time.Time
}

// wait returns when the caller should claim again. last is its last search, which has found nothing.
func (w *waiter) wait(ctx context.Context, last page) error {
	w.passed = KeyValue{}
	isNew := w.key == ""
	if isNew {
		w.key = fmt.Sprintf("%s%019d-%x-%d", w.waiters, last.Revision, w.session.id, w.session.claims.Add(1))
	}
	hasSearched := !last.hasYielded
	if hasSearched {
		w.nextLook = time.Now().Add(lookInterval)
	}
	_, err := persist(ctx, func() (any, error) {
		for !w.passed.Exists() {
			ahead, revision, err := w.stand(ctx, isNew)
			isCurrent := hasSearched
			isNew, hasSearched = false, false
			switch {
			case err != nil:
			case ahead != "":
				err = w.waitBehind(ctx, ahead, revision)
			case isCurrent:
				return nil, w.waitAsFirst(ctx, last.Revision)
			default:
				// It has become the first, and does not know what has happened meanwhile.
				return nil, nil
			}
			if err != nil {
				return nil, err
			}
		}
		return nil, nil
	})
	return err
}

// yieldsBelow returns the waiter's key, unless its next claim ignores the line. After the line was deleted, an
// earlier waiter may put its key again at any time.
func (w *waiter) yieldsBelow() string {
	if w.passed.Exists() || !w.hasPlace {
		return ""
	}
	return w.key
}

// stand puts the waiter's key unless it exists, and returns the key before it, if there is one.
func (w *waiter) stand(ctx context.Context, isNew bool) (ahead string, revision int64, err error) {
	lastTwo := RangeRequest{Key: w.waiters, End: w.key + "\x00", Limit: 2, Order: SortDescend, KeysOnly: true}
	var line RangeResponse
	if !isNew {
		if line, err = w.client.Range(ctx, lastTwo); err != nil {
			return "", 0, err
		}
	}
	if line.first().Key != w.key {
		joined, err := w.client.Txn(ctx, TxnRequest{Then: []Op{PutRequest{Key: w.key, Lease: w.session.id}, lastTwo}})
		if isRefusedForSpace(err) {
			// Without a place, it acts like the first in line.
			w.hasPlace = false
			return "", 0, nil
		} else if err != nil {
			return "", 0, err
		}
		line = *joined.Responses[1].Range
		line.Revision = joined.Revision
	}
	w.hasPlace = true
	if len(line.KVs) == 2 {
		ahead = line.KVs[1].Key
	}
	return ahead, line.Revision, nil
}

// isRefusedForSpace reports whether a write has met a full store, a limit or an overloaded member.
func isRefusedForSpace(err error) bool {
	return refusalIn(err).Code == codeResourceExhausted
}

// waitAsFirst waits until a job is put or comes back, or the waiter's key is deleted.
func (w *waiter) waitAsFirst(ctx context.Context, revision int64) error {
	// A finished job loses its mark too, just after its key.
	var finished string
	return w.follow(ctx, WatchRequest{Key: w.prefix, End: PrefixEnd(w.prefix)}, revision, func(e Event) bool {
		if name, isJob := strings.CutPrefix(e.KV.Key, w.jobs); isJob {
			finished = w.marks + name
			return e.Deleted
		}
		isReturn := strings.HasPrefix(e.KV.Key, w.marks) && e.KV.Key != finished
		return !e.Deleted || !isReturn && e.KV.Key != w.key
	})
}

// waitBehind waits until the key ahead is deleted, or the first in line has let its turn pass.
func (w *waiter) waitBehind(ctx context.Context, ahead string, revision int64) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	deleted := make(chan error, 1)
	go func() { deleted <- w.awaitEvent(watching, WatchRequest{Key: ahead, NoPuts: true}, revision) }()
	for !w.passed.Exists() {
		select {
		case err := <-deleted:
			return err
		case <-time.After(time.Until(w.nextLook)):
			if err := w.look(ctx); mayPersist(err) {
				// Its watch goes on, so that a limit on reads causes no further calls.
				w.nextLook = time.Now().Add(time.Second)
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// look checks whether a job is free, and for how long the same waiter has been first beside one.
func (w *waiter) look(ctx context.Context) error {
	head := RangeRequest{Key: w.waiters, End: PrefixEnd(w.waiters), Limit: 1, KeysOnly: true}
	seen, err := w.client.Txn(ctx, TxnRequest{Then: []Op{countOf(w.jobs), countOf(w.marks), head}})
	if err != nil {
		return err
	}
	excess, first := seen.Responses[0].Range.Count-seen.Responses[1].Range.Count, seen.Responses[2].Range.first()
	// The session remembers the suspect, because its calls may all be shorter than a turn.
	known, _ := w.session.suspects.LoadAndDelete(w.prefix)
	watched, _ := known.(suspect)
	if watched.key != first.Key {
		watched = suspect{first.Key, time.Now()}
	}
	freeSince := cmp.Or(w.freeSince, time.Now())
	w.freeSince = time.Time{}
	switch {
	case excess == w.usualExcess || !first.Exists():
		w.nextLook = time.Now().Add(lookInterval)
	case time.Since(watched.since) < turnTimeout && time.Since(freeSince) < freeTimeout:
		w.freeSince = freeSince
		w.session.suspects.Store(w.prefix, watched)
		w.nextLook = watched.since.Add(turnTimeout)
	default:
		w.passed, w.usualExcess = first, min(excess, 0)
	}
	return nil
}

// leave deletes the waiter's key in the background. After a claim before its turn, it deletes the whole line
// instead. The living waiters then put their keys again, and so keep their places.
func (w *waiter) leave() {
	if w.key == "" {
		return
	}
	txn := TxnRequest{Then: []Op{DeleteRequest{Key: w.key}}}
	if w.passed.Exists() {
		txn = TxnRequest{
			If:   []Compare{{Key: w.passed.Key, Field: FieldCreateRevision, Number: w.passed.CreateRevision}},
			Then: []Op{DeleteRequest{Key: w.waiters, End: PrefixEnd(w.waiters)}},
			Else: txn.Then,
		}
	}
	go w.insist(func() error {
		_, err := w.client.Txn(w.session.ctx, txn)
		return err
	})
}
