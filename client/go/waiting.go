package corestone

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

const (
	// patience is how long one way is tried before another is tried beside it.
	patience = 500 * time.Millisecond
	// stepTimeout bounds a request that the client makes for itself.
	stepTimeout = 7 * time.Second
)

// sleep reports whether the time has passed before the context ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// A backoff gives random pauses that grow from about 20 ms to about half a second.
type backoff struct{ mean time.Duration }

func (b *backoff) next() time.Duration {
	b.mean = min(max(2*b.mean, 20*time.Millisecond), patience)
	return b.mean/2 + rand.N(b.mean)
}

// A signal wakes one goroutine, now or when it next waits. It has a capacity of 1.
type signal chan struct{}

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// A turn is a fair mutex whose waiters can give up.
type turn chan struct{}

func newTurn() turn { return make(turn, 1) }

func (t turn) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t turn) tryTake() bool {
	select {
	case t <- struct{}{}:
		return true
	default:
		return false
	}
}

func (t turn) release() { <-t }

// A quota is a semaphore. Callers take their units in turn, so two cannot each hold half of what they need.
type quota struct{ queue, units turn }

func newQuota(size int) quota { return quota{newTurn(), make(turn, size)} }

func (q quota) take(ctx context.Context, count int) error {
	if err := q.queue.take(ctx); err != nil {
		return err
	}
	defer q.queue.release()
	for taken := range count {
		if err := q.units.take(ctx); err != nil {
			q.release(taken)
			return err
		}
	}
	return nil
}

func (q quota) release(count int) {
	for range count {
		q.units.release()
	}
}

// An ownCause is the client's reason for ending a context.
type ownCause struct{ error }

// within returns a child of ctx that also ends with other, and then has its cause. See causeOf.
func within(ctx, other context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	end := func(cause error) { cancel(ownCause{cmp.Or(cause, context.Canceled)}) }
	stop := context.AfterFunc(other, func() { end(context.Cause(other)) })
	context.AfterFunc(ctx, func() { stop() })
	return ctx, end
}

// causeOf returns why a context has ended. It ignores a caller's cause, which may be the error of
// another watch or lease, as it is in an errgroup.
func causeOf(ctx context.Context) error {
	err := ctx.Err()
	if cause, ok := context.Cause(ctx).(ownCause); ok {
		return cause.error
	}
	return err
}
