package corestone

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"
)

// This file has the computed puts, whose value, key or lease the store works out. In a transaction they
// see the state before it, and the refusal of one refuses all of it.

// An AddRequest adds to a counter, whose value is decimal text. A missing key counts as 0, and an
// existing one keeps its lease.
type AddRequest struct {
	Key    string
	Delta  int64
	Bounds *Bounds // a sum outside them fails with ErrOutOfBounds; nil for none
}

// Bounds are the lowest and the highest sum that is allowed. Both apply, also if one is 0.
// [AtLeast] and [AtMost] leave one side open.
type Bounds struct{ Min, Max int64 }

// AtLeast returns bounds without a highest sum.
func AtLeast(lowest int64) *Bounds { return &Bounds{lowest, math.MaxInt64} }

// AtMost returns bounds without a lowest sum.
func AtMost(highest int64) *Bounds { return &Bounds{math.MinInt64, highest} }

// An AddResponse has a counter's new value.
type AddResponse struct {
	Header
	Sum int64
}

// An AppendRequest creates a key that sorts after all that were appended under its prefix before.
type AppendRequest struct {
	Prefix string // needs a tag in a sharded keyspace
	Value  []byte
	Lease  LeaseID // as in a PutRequest
}

// An AppendResponse has the key that was created.
type AppendResponse struct {
	Header
	Key string
}

// A PutWithTTLRequest writes a key under a new lease, which is in the key's shard alone.
type PutWithTTLRequest struct {
	Key   string
	Value []byte
	TTL   time.Duration // must be positive; rounded up to whole seconds, and to the cluster's minimum
}

// Add adds to a counter. It may fail with [ErrNotANumber], [ErrOverflow] or [ErrOutOfBounds].
func (c *Client) Add(ctx context.Context, r AddRequest) (AddResponse, error) {
	response, err := c.Txn(ctx, TxnRequest{Then: []Op{r}})
	if err != nil {
		return AddResponse{}, err
	}
	return AddResponse{response.Header, response.Responses[0].Add.Sum}, nil
}

// Append creates a key under a prefix. The member chooses the rest of the key.
//
// In a sharded keyspace, the prefix needs a tag, as in {jobs}/.
func (c *Client) Append(ctx context.Context, r AppendRequest) (AppendResponse, error) {
	response, err := c.Txn(ctx, TxnRequest{Then: []Op{r}})
	if err != nil {
		return AppendResponse{}, err
	}
	return AppendResponse{response.Header, response.Responses[0].Append.Key}, nil
}

// PutWithTTL grants a lease and writes a key under it, atomically. The lease's header is that of the put.
// If the call has taken more than half of the time to live, it tries to renew the lease first.
//
// Pass the lease to [Client.KeepAlive], or its ID to [Client.Renew], [Client.Revoke] and
// [Client.LeaseStatus].
func (c *Client) PutWithTTL(ctx context.Context, r PutWithTTLRequest) (Lease, error) {
	lease, _, err := c.putWithTTL(ctx, r, nil)
	return lease, err
}

// PutWithTTLIfAbsent is like [Client.PutWithTTL]. If the key exists, it grants and writes nothing. It fails
// with [ErrExpired] if the response took so long that the key is gone again, and another client may have it.
func (c *Client) PutWithTTLIfAbsent(ctx context.Context, r PutWithTTLRequest) (lease Lease, created bool, err error) {
	return c.putWithTTL(ctx, r, []Compare{{Key: r.Key, Field: FieldCreateRevision}})
}

func (c *Client) putWithTTL(ctx context.Context, r PutWithTTLRequest, guards []Compare) (Lease, bool, error) {
	response, err := c.Txn(ctx, TxnRequest{If: guards, Then: []Op{r}})
	if err != nil || !response.Succeeded {
		return Lease{}, false, err
	}
	lease := *response.Responses[0].PutWithTTL
	// KeepAlive needs a deadline that is ahead. The put has happened, so a renewal's failure is not the call's.
	if time.Until(lease.Deadline) <= lease.TTL/2 {
		renewed, err := c.renew(ctx, lease, patience)
		if err == nil {
			lease = renewed
		} else if len(guards) > 0 && errors.Is(err, ErrLeaseNotFound) {
			return Lease{}, false, fmt.Errorf("the key was created, but has expired since: %w", ErrExpired)
		}
	}
	lease.Header = response.Header
	return lease, true, nil
}
