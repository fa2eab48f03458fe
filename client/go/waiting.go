package corestone

import (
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

// within returns a child of ctx that also ends with other, and then has its cause.
func within(ctx, other context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	context.AfterFunc(ctx, func() { stop() })
	return ctx, cancel
}
