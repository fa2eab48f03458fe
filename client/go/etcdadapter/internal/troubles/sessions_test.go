//go:build linux

package troubles

import (
	"context"
	"errors"
	"sync/atomic"
)

// Two thirds of this outlast the longest trouble and the backoff after it, so no session ends by chance.
const sessionSeconds = 30

// A session is a lease that a client renews, and replaces if it is lost.
type session struct {
	client string
	lease  atomic.Int64 // 0 while there is none
}

// hold runs keep, which sets the session's lease and returns when that is lost.
func (w *workload) hold(client string, keep func(context.Context, *session) error) {
	s := &session{client: client}
	w.sessions = append(w.sessions, s)
	w.workers.Go(func() {
		for w.pace(reopenDelay) {
			w.journal.record(client, "session", keep(w.t.Context(), s))
			s.lease.Store(0)
		}
	})
}

func (c client) holdLease(ctx context.Context, s *session) error {
	lease, err := c.Grant(ctx, sessionSeconds)
	if err != nil {
		return err
	}
	renewals, err := c.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	for range renewals {
		s.lease.Store(int64(lease.ID))
	}
	return errors.New("the session has ended")
}
