package corestone

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"corestone.example/corestone/internal/wire"
)

// Grant creates a lease. Its time to live is rounded up to whole seconds, and to the cluster's minimum.
// If the grant has taken more than half of that time, the lease is renewed first.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	return c.grantFresh(ctx, func() (Lease, error) { return c.grantEverywhere(ctx, ttl) })
}

// grantFresh returns a lease whose deadline is ahead. It begins again if the lease is gone.
func (c *Client) grantFresh(ctx context.Context, grant func() (Lease, error)) (Lease, error) {
	lease, err := grant()
	for renewals := 0; err == nil; {
		// A second renewal has not waited for a connection, so a third would be no faster.
		if left := time.Until(lease.Deadline); left > lease.TTL/2 || left > 0 && renewals > 1 {
			return lease, nil
		}
		stale := lease
		renewals++
		if lease, err = persist(ctx, func() (Lease, error) { return c.renew(ctx, stale, patience) }); errors.Is(err, ErrLeaseNotFound) {
			renewals = 0
			lease, err = grant()
		}
	}
	return Lease{}, err
}

// grantEverywhere grants a lease in the first shard, which chooses the ID, and then in the others.
func (c *Client) grantEverywhere(ctx context.Context, ttl time.Duration) (Lease, error) {
	first, sentAt, err := c.grantIn(ctx, 0, 0, ttl)
	if err != nil {
		return Lease{}, err
	}
	parts, errs := inShards(0, c.shards, func(shard int) (Lease, error) {
		if shard == 0 {
			return first, nil
		}
		part, _, err := c.grantIn(ctx, shard, first.ID, ttl)
		return part, err
	})
	if err := cmp.Or(errs...); err != nil {
		// A part that cannot be revoked has no keys, and expires by itself.
		inShards(0, c.shards, func(shard int) (Header, error) {
			if errs[shard] != nil {
				return Header{}, nil
			}
			return c.revokeIn(ctx, shard, first.ID)
		})
		return Lease{}, err
	}
	return shortest(parts, sentAt), nil
}

// grantLocal grants a lease in one shard alone, under a new ID that says so.
func (c *Client) grantLocal(ctx context.Context, shard int, ttl time.Duration) (Lease, error) {
	for {
		lease, sentAt, err := c.grantIn(ctx, shard, localMark<<localRandomBits|rand.N[LeaseID](1<<localRandomBits), ttl)
		if lease.home = &shard; !errors.Is(err, errLeaseExists) {
			return shortest([]Lease{lease}, sentAt), err
		}
	}
}

// grantIn also returns when the first copy of the request was sent that may have been applied.
func (c *Client) grantIn(ctx context.Context, shard int, id LeaseID, ttl time.Duration) (Lease, time.Time, error) {
	k := newCall(wire.LeaseGrant, write, shard, int64(id), wholeSeconds(ttl))
	err := c.run(ctx, c.home, k)
	sentAt := k.sentAt
	if id != 0 && k.mayHaveMetItself() && errors.Is(err, errLeaseExists) {
		lease, err := c.renewIn(ctx, shard, id, patience)
		return lease, sentAt, err
	}
	lease, err := finish(k, err, (*decoder).lease)
	return lease, sentAt, err
}
