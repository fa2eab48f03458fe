package corestone

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"corestone.example/corestone/internal/wire"
)

type renewal struct {
	lease Lease
	err   error
}

// KeepAlive renews a lease from Grant, PutWithTTL or Renew after each third of its time to live,
// until the context ends or the lease is lost. It returns [ErrExpired] when the lease is gone or its
// deadline has passed. It calls renewed, which may be nil and must not block, after each renewal.
//
// A [Session] does this in the background.
//
// Resharding splits a lease of one shard if its keys go to several. KeepAlive needs every shard once
// two have renewed such a lease. Before that, and in [Client.Renew], one shard's success counts if no
// other confirms the lease. The keys in the others may then expire, so give keys with different tags
// a lease from [Client.Grant].
func (c *Client) KeepAlive(ctx context.Context, lease Lease, renewed func(Lease)) error {
	ctx, cancel := within(ctx, c.ctx)
	defer cancel(nil)
	if requiresLeader(ctx) {
		first, end := c.shardsOfLease(lease)
		go c.endWithoutLeader(ctx, cancel, first, end)
	}
	for {
		var err error
		if lease, err = c.extend(withoutRequireLeader(ctx), lease); err != nil {
			return err
		}
		if renewed != nil {
			renewed(lease)
		}
	}
}

// extend renews a lease when that is due. An attempt may be stuck at a member that has failed, so
// the next one does not wait for its end.
func (c *Client) extend(ctx context.Context, lease Lease) (Lease, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes, expired := make(chan renewal), ErrExpired
	deadline, due := time.After(time.Until(lease.Deadline)), time.After(time.Until(lease.Deadline)-lease.TTL/3*2)
	for {
		select {
		case <-ctx.Done():
			return Lease{}, causeOf(ctx)
		case <-deadline:
			return Lease{}, expired
		case <-due:
			due = time.After(max(lease.TTL, time.Second) / 6)
			go func() {
				next, err := c.renew(ctx, lease, min(lease.TTL/10, stepTimeout/2))
				select {
				case outcomes <- renewal{next, err}:
				case <-ctx.Done():
				}
			}()
		case r := <-outcomes:
			if errors.Is(r.err, ErrLeaseNotFound) || time.Until(lease.Deadline) <= 0 {
				return Lease{}, ErrExpired
			}
			if r.err == nil {
				return r.lease, nil
			}
			expired = fmt.Errorf("%w: its renewal failed: %v", ErrExpired, r.err)
			due = time.After(min(patience, max(lease.TTL, time.Second)/6))
		}
	}
}

// renewIn renews a lease in one shard, and does so a second way if the first is late.
func (c *Client) renewIn(ctx context.Context, shard int, id LeaseID, late time.Duration) (Lease, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	send := func(via *link) <-chan renewal {
		outcome := make(chan renewal, 1)
		go func() {
			k := newCall(wire.LeaseKeepAlive, read, shard, int64(id))
			lease, err := finish(k, c.run(ctx, via, k), (*decoder).lease)
			outcome <- renewal{lease, err}
		}()
		return outcome
	}
	var usual, reserved <-chan renewal
	if l := c.reserve.existing(c); l != nil && l.current().serves(shard) {
		reserved = send(l)
	} else {
		usual = send(c.home)
		conn := c.router.routes[shard].lane.Load()
		if !conn.serves(shard) {
			conn = c.home.current()
		}
		if conn != nil && conn.isCongested() {
			late = 0
		}
	}
	for isLate := time.After(late); ; {
		select {
		case r := <-usual:
			return r.lease, r.err
		case r := <-reserved:
			if r.err == nil {
				return r.lease, nil
			}
		case <-isLate:
		}
		if usual == nil {
			usual = send(c.home)
		} else if reserved == nil {
			reserved = send(c.reserve.open(c))
		}
	}
}

// A reserve is a second link, to another member if there is one, that carries only renewals. It
// gets them past bulk data, and past a member that has just failed.
type reserve struct {
	mu     sync.Mutex
	link   *link
	close  context.CancelFunc
	beside *conn // the home connection when the link was opened
}

// existing returns the link, or nil.
func (r *reserve) existing(c *Client) *link {
	r.mu.Lock()
	defer r.mu.Unlock()
	if home := c.home.current(); r.link != nil && home != nil && home != r.beside {
		// Once the client has moved to the reserve's member, one failure would stop both.
		if own := r.link.current(); own != nil && own.hello.MemberID == home.hello.MemberID {
			r.close()
			r.link = nil
		}
	}
	return r.link
}

func (r *reserve) open(c *Client) *link {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.link == nil {
		ctx, cancel := context.WithCancel(c.ctx)
		r.link, r.close, r.beside = newLink(ctx, c), cancel, c.home.current()
		var last target
		if r.beside != nil {
			last = r.beside.target
		}
		go r.link.maintain(last)
	}
	return r.link
}
