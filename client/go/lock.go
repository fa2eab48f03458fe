package corestone

import (
	"cmp"
	"context"
	"errors"
	"sync"
)

// A Lock is a held lock, or the leadership of an election. Call Unlock also after it was lost.
//
// A process can be paused just after it has checked its lock. Protect writes to the store with
// [Lock.Compare], and writes elsewhere with [Lock.Token].
//
// In a sharded keyspace, the comparison can guard only the keys that have the lock's tag. To guard
// writes in every shard, use [Client.Fenced].
//
// Tokens keep rising after a restore. If a restore happens within a session's time to live, it can
// bring back the key of a lock that the session has released. That key then stays until the session ends.
type Lock struct {
	place *place
	token int64
	ctx   context.Context
	lose  context.CancelCauseFunc

	release func() *departure
}

// Lock waits for a lock, in the order of arrival and through any failure that the session survives.
// The context bounds only the wait. Goroutines that share a session exclude each other too.
//
// It uses etcd's keys, NAME/LEASE, so etcd's clients can take part. In a sharded keyspace, a name
// without a tag becomes {NAME}.
func (s *Session) Lock(ctx context.Context, name string) (*Lock, error) {
	return s.acquire(ctx, name, nil, waiting)
}

// TryLock takes a lock, or fails with [ErrLocked] if that is held or awaited.
func (s *Session) TryLock(ctx context.Context, name string) (*Lock, error) {
	return s.acquire(ctx, name, nil, trying)
}

// Campaign waits to lead an election. That is a lock whose holder publishes a value, which others
// read with [Client.Leader] and [Client.Observe].
func (s *Session) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return s.acquire(ctx, name, value, waiting)
}

// A manner says what to do about a lock that is taken.
type manner uint8

const (
	waiting manner = iota
	trying
)

func (s *Session) acquire(ctx context.Context, name string, value []byte, m manner) (*Lock, error) {
	q, err := s.queueOf(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := within(ctx, s.ctx)
	defer cancel(nil)
	p, err := s.occupy(ctx, q, m)
	if err != nil {
		return nil, cmp.Or(s.Err(), err)
	}
	var seenAt int64
	token, err := persist(ctx, func() (int64, error) { return p.create(ctx, value) })
	if err == nil {
		seenAt, err = persist(ctx, func() (int64, error) { return p.firstInLine(ctx, token, m) })
	}
	if errors.Is(err, ErrLeaseNotFound) {
		s.end(ErrExpired)
	}
	if err = cmp.Or(s.Err(), err); err != nil {
		if departure := p.leave(token); err == ErrLocked {
			err = cmp.Or(departure.wait(ctx), err)
		}
		return nil, err
	}
	l := &Lock{place: p, token: token, release: sync.OnceValue(func() *departure { return p.leave(token) })}
	l.ctx, l.lose = context.WithCancelCause(s.ctx)
	go l.awaitLoss(seenAt)
	return l, nil
}

// awaitLoss reads the queue again after a gap in the watch, because a restored cluster may have
// an earlier holder. A lock that cannot be watched any more counts as lost.
func (l *Lock) awaitLoss(seenAt int64) {
	defer l.lose(ErrExpired)
	p := l.place
	for mayPersist(p.awaitEvent(l.ctx, WatchRequest{Key: p.key, NoPuts: true}, seenAt)) && sleep(l.ctx, retryDelay) {
		var err error
		if seenAt, err = persist(l.ctx, func() (int64, error) { return p.firstInLine(l.ctx, l.token, trying) }); err != nil {
			return
		}
	}
}

// Key returns the key that stands for the lock.
func (l *Lock) Key() string { return l.place.key }

// Token returns a fencing token, which is higher for each later holder of this lock.
func (l *Lock) Token() int64 { return l.token }

// Compare returns a condition for a transaction that is true exactly while the lock is held.
func (l *Lock) Compare() Compare { return l.place.createdAt(l.token)[0] }

// Done returns a channel that is closed when the lock is lost or released.
func (l *Lock) Done() <-chan struct{} { return l.ctx.Done() }

// Err is like [Session.Err]. It reports a loss before the lease can expire, but a deletion of the
// key or a revocation only afterwards.
func (l *Lock) Err() error { return cmp.Or(l.place.session.Err(), context.Cause(l.ctx)) }

// Proclaim publishes another value, without a new election. It fails with [ErrExpired] if the lock is lost.
func (l *Lock) Proclaim(ctx context.Context, value []byte) error {
	if err := l.Err(); err != nil {
		return err
	}
	return l.place.setValue(ctx, l.token, value)
}

// Unlock releases the lock or resigns, and waits until the key is deleted. If the context ends
// first, the session goes on trying. It returns [ErrExpired] if the session ends first.
func (l *Lock) Unlock(ctx context.Context) error {
	l.lose(ErrExpired)
	return l.release().wait(ctx)
}
