package corestone

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"corestone.example/corestone/internal/wire"
)

// A LeaseID names a lease. In a sharded keyspace, a lease has the same ID in every shard, and
// counts as alive while all have it.
type LeaseID int64

// The ID of a local lease, which is granted in one shard alone, has a mark above its random bits.
const (
	localMark       = 0x10ca11
	localRandomBits = 40
)

func (id LeaseID) isLocal() bool { return id>>localRandomBits == localMark }

// A Lease is the result of a grant or a renewal.
type Lease struct {
	Header
	ID  LeaseID
	TTL time.Duration
	// Deadline is the earliest moment at which the lease can expire. It counts from when the
	// request was sent, and allows for the drift of clocks.
	Deadline time.Time

	home    *int // the shard of a local lease, if that is known
	isSplit bool // it has the ID of a local lease, but several shards have renewed it
}

func (l Lease) isLocal() bool { return l.ID.isLocal() && !l.isSplit }

// A LeaseStatusRequest asks about a lease.
type LeaseStatusRequest struct {
	ID   LeaseID
	Keys bool // list the keys that are attached to it
}

// A LeaseStatus is the cluster's view of a lease.
type LeaseStatus struct {
	Header
	ID        LeaseID
	TTL       time.Duration // as granted
	Remaining time.Duration // negative if the lease does not exist
	Keys      []string
}

// A LeasesResponse lists leases.
type LeasesResponse struct {
	Header
	IDs []LeaseID
}

// Renew gives a lease its whole time to live again, or fails with [ErrLeaseNotFound].
func (c *Client) Renew(ctx context.Context, id LeaseID) (Lease, error) {
	return c.renew(ctx, Lease{ID: id}, patience)
}

func (c *Client) renew(ctx context.Context, lease Lease, late time.Duration) (Lease, error) {
	sentAt := time.Now()
	var lacking atomic.Int64
	parts, err := inShardsOfLease(ctx, c, lease, func(ctx context.Context, shard int) (Lease, error) {
		part, err := c.renewIn(ctx, shard, lease.ID, late)
		if part.home = &shard; err == nil && part.TTL <= 0 {
			lacking.Add(1)
			err = ErrLeaseNotFound
		}
		return part, err
	})
	if err != nil {
		return Lease{}, err
	}
	renewed := shortest(parts, sentAt)
	renewed.isSplit = lease.ID.isLocal() && len(parts) > 1
	// Once all other shards are known to lack the lease, none of them needs to delay a renewal.
	if lacking.Load() == 0 || lacking.Load() < int64(c.shards-1) {
		renewed.home = lease.home
	}
	return renewed, nil
}

// shardsOfLease returns the shards that may have a lease, which are one or all.
func (c *Client) shardsOfLease(lease Lease) (first, end int) {
	if lease.home != nil {
		return *lease.home, *lease.home + 1
	}
	return 0, c.shards
}

// Revoke ends a lease, and deletes its keys.
func (c *Client) Revoke(ctx context.Context, id LeaseID) (Header, error) {
	return c.revoke(ctx, Lease{ID: id})
}

func (c *Client) revoke(ctx context.Context, lease Lease) (Header, error) {
	first, end := c.shardsOfLease(lease)
	headers, errs := inShards(first, end, func(shard int) (Header, error) { return c.revokeIn(ctx, shard, lease.ID) })
	return headerOf(headers[0], end-first), writeError(errs, ErrLeaseNotFound)
}

func (c *Client) revokeIn(ctx context.Context, shard int, id LeaseID) (Header, error) {
	k := newCall(wire.LeaseRevoke, write, shard, int64(id))
	err := c.run(ctx, c.home, k)
	if k.mayHaveMetItself() && errors.Is(err, ErrLeaseNotFound) {
		return Header{ClusterID: k.first.hello.ClusterID}, nil
	}
	return finish(k, err, (*decoder).header)
}

// LeaseStatus returns how long a lease still lives.
func (c *Client) LeaseStatus(ctx context.Context, r LeaseStatusRequest) (LeaseStatus, error) {
	parts, err := inShardsOfLease(ctx, c, Lease{ID: r.ID}, func(ctx context.Context, shard int) (LeaseStatus, error) {
		k := newCall(wire.LeaseTimeToLive, read, shard, int64(r.ID), wire.Flags(r.Keys))
		status, err := invoke(ctx, c, k, (*decoder).leaseStatus)
		if status.Remaining < 0 {
			err = ErrLeaseNotFound
		}
		return status, err
	})
	if len(parts) == 0 {
		return LeaseStatus{}, err
	}
	status := parts[0]
	for _, part := range parts[1:] {
		status.Remaining, status.Keys = min(status.Remaining, part.Remaining), append(status.Keys, part.Keys...)
	}
	status.Header = headerOf(status.Header, c.shards)
	slices.Sort(status.Keys)
	return status, nil
}

// Leases lists the leases that any shard has.
func (c *Client) Leases(ctx context.Context) (sum LeasesResponse, err error) {
	parts, err := all(inShards(0, c.shards, func(shard int) (LeasesResponse, error) {
		return invoke(ctx, c, newCall(wire.Leases, localRead, shard), (*decoder).leases)
	}))
	for _, part := range parts {
		sum.Header, sum.IDs = headerOf(part.Header, c.shards), append(sum.IDs, part.IDs...)
	}
	if c.shards > 1 {
		slices.Sort(sum.IDs)
		sum.IDs = slices.Compact(sum.IDs)
	}
	return sum, err
}

// inShardsOfLease asks the shards that may have a lease, and returns the responses of those that have it. With
// ErrLeaseNotFound, it returns the response of a shard that lacks the lease.
//
// A local lease is in one shard, or in all after a restore has spread its keys. It therefore waits for every shard,
// and a shard that fails is passed over only if exactly one has the lease, and it is not known to be split.
func inShardsOfLease[T any](ctx context.Context, c *Client, lease Lease, f func(context.Context, int) (T, error)) ([]T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first, end := c.shardsOfLease(lease)
	parts, errs := inShards(first, end, func(shard int) (T, error) {
		part, err := f(ctx, shard)
		if err == ErrLeaseNotFound && !lease.isLocal() {
			cancel()
		}
		return part, err
	})
	var held []T
	var failure error
	lacking := -1
	for i, err := range errs {
		switch {
		case err == nil:
			held = append(held, parts[i])
		case errors.Is(err, ErrLeaseNotFound):
			lacking = i
		case failure == nil:
			failure = err
		}
	}
	isLocal := lease.isLocal() && len(held) <= 1
	switch {
	case isLocal && len(held) == 1:
		return held, nil
	case lacking >= 0 && (!isLocal || failure == nil):
		return parts[lacking : lacking+1], ErrLeaseNotFound
	case failure != nil:
		return nil, failure
	}
	return held, nil
}

func shortest(parts []Lease, sentAt time.Time) Lease {
	lease := slices.MinFunc(parts, func(a, b Lease) int { return cmp.Compare(a.TTL, b.TTL) })
	// NTP may slew each of two clocks by 0.05 %.
	lease.Header, lease.Deadline = headerOf(lease.Header, len(parts)), sentAt.Add(lease.TTL-lease.TTL/1000)
	return lease
}

func seconds(n int64) time.Duration {
	const limit = math.MaxInt64 / int64(time.Second)
	return time.Duration(max(-limit, min(n, limit))) * time.Second
}

func wholeSeconds(d time.Duration) int64 {
	if d <= 0 {
		return 0
	}
	return int64((d-1)/time.Second) + 1
}
