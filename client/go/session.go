package corestone

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// closeWait is how long Close waits for jobs. It outlasts an election.
const closeWait = 3 * time.Second

// A Session is a lease that is renewed in the background, under which a program takes locks, jobs
// and permits. It is safe for concurrent use. After it has ended, create a new one.
type Session struct {
	client *Client
	id     LeaseID
	home   *int // the only shard that has the lease, or nil
	ctx    context.Context
	end    context.CancelCauseFunc

	claims atomic.Uint64 // each claim's number is the value of its marks
	guards sync.Map      // the last known version of each of its guard keys, unless that is 0
	// suspects has, by the prefix of a queue, the first waiter that may be dead.
	suspects sync.Map
	// unsettled has the holds that are being finished or moved, and those whose attempt is counted.
	unsettled sync.Map

	mu       sync.Mutex
	deadline time.Time
	places   map[string]*place // by the prefix of their queue
}

// NewSession starts a session, which lasts until it expires or is closed. The context bounds only
// this call. If the process dies or is cut off, its locks are released after ttl.
//
// Its lease is in every shard, and each renewal is a write in each. For a lock, use [Client.NewSessionFor].
func (c *Client) NewSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	return c.startSession(c.Grant(ctx, ttl))
}

// NewSessionFor is like [Client.NewSession], but only in the shard of the lock, election or key with
// this name. So it costs the same with any number of shards, and no other shard's failure ends it. It
// also serves the other names and keys with the same tag.
//
// The session refuses the locks and keys of other shards.
func (c *Client) NewSessionFor(ctx context.Context, name string, ttl time.Duration) (*Session, error) {
	q, err := c.queueOf(name)
	if err != nil {
		return nil, err
	}
	return c.startSession(c.grantFresh(ctx, func() (Lease, error) { return c.grantLocal(ctx, c.ShardOf(q.prefix), ttl) }))
}

func (c *Client) startSession(lease Lease, err error) (*Session, error) {
	if err != nil {
		return nil, err
	}
	s := &Session{client: c, id: lease.ID, home: lease.home, deadline: lease.Deadline, places: map[string]*place{}}
	s.ctx, s.end = context.WithCancelCause(c.ctx)
	go func() { s.end(c.KeepAlive(s.ctx, lease, s.onRenewed)) }()
	return s, nil
}

// queueOf returns the keys with this name, if the session can use them.
func (s *Session) queueOf(name string) (queue, error) {
	q, err := s.client.queueOf(name)
	if err = cmp.Or(err, s.Err()); err == nil && s.home != nil && *s.home != s.client.ShardOf(q.prefix) {
		err = invalid("the session is in another shard than %q; give both names the same {tag}, or start another session", name)
	}
	return q, err
}

func (s *Session) onRenewed(lease Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.errLocked() == nil {
		s.deadline = lease.Deadline
	}
}

// Lease returns the session's lease, to which other keys can be attached too.
func (s *Session) Lease() LeaseID { return s.id }

// Deadline returns the earliest moment at which the lease can expire, or the zero time once the
// session has ended. It does not foresee a revocation.
func (s *Session) Deadline() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.errLocked() != nil {
		return time.Time{}
	}
	return s.deadline
}

// Done returns a channel that is closed when the session ends.
//
// From then on, stop relying on the session's keys, locks, jobs and permits.
func (s *Session) Done() <-chan struct{} { return s.ctx.Done() }

// Err returns nil while the session lasts, and then always [ErrExpired], or [ErrClosed] if the
// client was closed. It reads the clock, so it is right even just after a pause of the process.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.errLocked()
}

func (s *Session) errLocked() error {
	if time.Until(s.deadline) <= 0 {
		s.end(ErrExpired)
	}
	return context.Cause(s.ctx)
}

// Close ends the session and its locks, and revokes the lease. After an error, the session's keys
// may stay until the lease expires.
//
// It first waits for up to 3 s for the jobs that are being finished. Only the context's deadline shortens
// that wait, because a program that stops has often cancelled its context already.
func (s *Session) Close(ctx context.Context) error {
	s.settleJobs(ctx, isPanicking())
	s.end(ErrExpired)
	if _, err := s.client.revoke(ctx, Lease{ID: s.id, home: s.home}); !errors.Is(err, ErrLeaseNotFound) {
		return err
	}
	return nil
}

func (s *Session) settleJobs(caller context.Context, isCrash bool) {
	limit := time.Now().Add(closeWait)
	if deadline, ok := caller.Deadline(); ok && deadline.Before(limit) {
		limit = deadline
	}
	ctx, cancel := context.WithDeadline(s.ctx, limit)
	defer cancel()
	var all sync.WaitGroup
	for h := range s.unsettled.Range {
		all.Go(func() { h.(*hold).beforeClose(ctx, isCrash) })
	}
	all.Wait()
}

// isPanicking reports whether a panic is running this goroutine's deferred calls. Only the stack shows that
// to a function which must not recover.
func isPanicking() bool {
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for {
		frame, more := frames.Next()
		if frame.Function == "runtime.gopanic" || !more {
			return frame.Function == "runtime.gopanic"
		}
	}
}
