package corestone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
)

var errEndUnknown = fmt.Errorf("corestone: the session cannot learn whether it has finished the job; %w", ErrOutcomeUnknown)

// A hold is a claimed key.
//
// Invariant: a job that was deleted by its holder is never reported as expired.
type hold struct {
	claimer *claimer
	job     string
	mark    string
	created int64
	attempt string // the key that says that an attempt has begun; empty unless attempts are counted
	ending  atomic.Pointer[ending]
}

// An ending is how a hold ends. Only the first counts.
type ending struct {
	verb verb
	done chan struct{} // closed when err is set; nil for a release
	err  error
}

type verb uint8

const (
	releasing verb = iota
	finishing
	failing
)

func (c *claimer) hold(job KeyValue, created int64) *hold {
	return &hold{claimer: c, job: job.Key, mark: c.marks + strings.TrimPrefix(job.Key, c.jobs), created: created}
}

func (h *hold) compare() Compare {
	return Compare{Key: h.mark, Field: FieldCreateRevision, Number: h.created}
}

// ownDeletions returns the operations that remove what the holder has written.
func (h *hold) ownDeletions() []Op {
	if h.attempt == "" {
		return []Op{DeleteRequest{Key: h.mark}}
	}
	return []Op{DeleteRequest{Key: h.mark}, DeleteRequest{Key: h.attempt}}
}

func (h *hold) ifHeld(ops ...Op) TxnRequest { return TxnRequest{If: []Compare{h.compare()}, Then: ops} }

// abandon deletes the mark in the background. An attempt that has begun counts as failed.
func (h *hold) abandon() {
	go h.claimer.insist(func() error {
		_, err := h.claimer.client.Txn(h.claimer.session.ctx, h.ifHeld(DeleteRequest{Key: h.mark}))
		return err
	})
}

// putBack deletes the mark, as if no attempt had begun.
func (h *hold) putBack(ctx context.Context) error {
	_, err := persist(ctx, func() (TxnResponse, error) { return h.claimer.client.Txn(ctx, h.ifHeld(h.ownDeletions()...)) })
	if err == nil {
		h.claimer.session.unsettled.Delete(h)
	}
	return err
}

func (h *hold) release(ctx context.Context) error {
	if !h.ending.CompareAndSwap(nil, &ending{verb: releasing}) {
		return nil
	}
	session := h.claimer.session
	ctx, cancel := within(ctx, session.ctx)
	defer cancel(nil)
	if err := h.putBack(ctx); err != nil {
		go h.claimer.insist(func() error { return h.putBack(session.ctx) })
		return cmp.Or(session.Err(), err)
	}
	return nil
}

// end runs work in a goroutine, which outlasts the caller's context, and waits for it. A second call with the
// same verb waits for the first one's result.
func (h *hold) end(ctx context.Context, verb verb, work func(context.Context) error) error {
	session, e := h.claimer.session, &ending{verb: verb, done: make(chan struct{})}
	if h.ending.CompareAndSwap(nil, e) {
		life := session.ctx
		if session.Err() != nil {
			// The lease may have outlasted its deadline, so one attempt is still worth making.
			life = ctx
		}
		session.unsettled.Store(h, nil)
		go func() {
			e.err = work(life)
			session.unsettled.Delete(h)
			close(e.done)
		}()
	} else if e = h.ending.Load(); e.verb != verb && verb == finishing {
		return ErrExpired
	} else if e.verb != verb {
		return nil
	}
	select {
	case <-e.done:
	case <-ctx.Done():
	}
	select {
	case <-e.done:
		return e.err
	default:
		return outcomeUnknown(causeOf(ctx))
	}
}

// commit repeats a transaction that deletes the job, through errors that pass. If it has not applied, isInDoubt
// says whether an earlier copy may have.
func (h *hold) commit(ctx context.Context, txn TxnRequest) (r TxnResponse, isInDoubt bool, err error) {
	for {
		r, err = h.claimer.client.Txn(ctx, txn)
		isInDoubt = isInDoubt || errors.Is(err, ErrOutcomeUnknown)
		if !isTransient(err) || !sleep(h.claimer.session.ctx, retryDelay) {
			return r, isInDoubt, err
		}
	}
}

// conclude turns the result of commit into the caller's error, and puts back a job that is left.
func (h *hold) conclude(r TxnResponse, isInDoubt bool, err error) error {
	switch {
	case err == nil && r.Succeeded:
		return nil
	case isInDoubt:
		return h.learnOutcome(cmp.Or(err, ErrExpired))
	case err == nil:
		return ErrExpired
	}
	h.abandon()
	if isTransient(err) || errors.Is(err, context.Canceled) {
		return cmp.Or(h.claimer.session.Err(), err)
	}
	return err
}

// learnOutcome deletes the mark, so that no late copy can apply. It returns refusal if no copy has applied.
func (h *hold) learnOutcome(refusal error) error {
	session, txn := h.claimer.session, h.ifHeld(DeleteRequest{Key: h.mark})
	txn.Else = []Op{RangeRequest{Key: h.job, KeysOnly: true}}
	r, err := persist(session.ctx, func() (TxnResponse, error) { return h.claimer.client.Txn(session.ctx, txn) })
	if err != nil {
		h.abandon()
		return errEndUnknown
	}
	if r.Succeeded || r.Responses[0].Range.first().Exists() {
		return refusal
	}
	// The job is gone. If the lease still exists, no other consumer can have had it.
	lease, err := persist(session.ctx, func() (LeaseStatus, error) {
		return h.claimer.client.LeaseStatus(session.ctx, LeaseStatusRequest{ID: session.id})
	})
	if err != nil || lease.Remaining < 0 {
		return errEndUnknown
	}
	return nil
}

// beforeClose waits until the job is finished or moved. If neither was asked for, it takes the attempt back,
// unless the session is closed because of a crash.
func (h *hold) beforeClose(ctx context.Context, isCrash bool) {
	if e := h.ending.Load(); e != nil && e.verb != releasing {
		select {
		case <-e.done:
		case <-ctx.Done():
		}
	} else if !isCrash {
		// If this fails, the revocation puts the job back, and the attempt counts.
		_ = h.putBack(ctx)
	}
}
