package corestone

import (
	"context"
	"errors"
	"sync/atomic"

	"corestone.example/corestone/internal/wire"
)

// This file raises and removes fences, by the steps of docs/design/coordination.md.

const (
	stepBegin = iota + 1
	stepVerify
	stepRaise
	stepRemove
)

// fencesRemovedMax is the most that one step removes.
const fencesRemovedMax = 64

// A holder is one owner of one lock.
type holder struct {
	name    string // the prefix of the lock's keys
	key     string
	created int64
	lease   LeaseID
}

func (h *holder) appendBody(b []byte) []byte {
	return append(wire.AppendInts(b, h.created, int64(h.lease)), h.name...)
}

// stepCall returns a step. It goes through the log, but can be repeated like a read.
func stepCall(shard int, step byte, subject string, numbers ...int64) *call {
	k := newCall(wire.Fence, read, shard)
	k.request = append(wire.AppendInts(append(k.request, step), numbers...), subject...)
	return k
}

func (d *decoder) stepResponse() int64 {
	d.header()
	return d.Int()
}

func (c *Client) step(ctx context.Context, shard int, step byte, subject string, numbers ...int64) (int64, error) {
	return invoke(ctx, c, stepCall(shard, step, subject, numbers...), (*decoder).stepResponse)
}

// raise gives a shard's fence to a holder, or fails with ErrFenced if that has lost the lock.
func (c *Client) raise(ctx context.Context, shard int, h *holder) error {
	for pauses := (backoff{}); ; {
		point, err := c.step(ctx, shard, stepBegin, h.name)
		if err != nil {
			return err
		}
		if _, err := c.step(ctx, c.ShardOf(h.key), stepVerify, h.key, h.created); err != nil {
			return err
		}
		// A refusal says only that the fence has changed since the point.
		if _, err := c.step(ctx, shard, stepRaise, h.name, point, h.created, int64(h.lease)); !errors.Is(err, ErrFenced) {
			return err
		}
		if !sleep(ctx, pauses.next()) {
			return ctx.Err()
		}
	}
}

// A fence is what a holder knows about its fence in one shard.
type fence struct {
	// latest is nil, or an attempt that is under way or has succeeded.
	latest atomic.Pointer[raising]
}

// A raising is one attempt to raise a fence. It runs under the context of the call that began it.
type raising struct {
	done        chan struct{}
	err         error
	isAbandoned bool // err is due to that context, so it does not apply to other calls
}

// await returns an attempt that has succeeded. It calls raise unless there is one to share.
func (f *fence) await(ctx context.Context, raise func() error) (*raising, error) {
	for {
		if r := f.latest.Load(); r != nil {
			select {
			case <-r.done:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
			if !r.isAbandoned {
				return r, r.err
			}
		} else if r = (&raising{done: make(chan struct{})}); f.latest.CompareAndSwap(nil, r) {
			if r.err = raise(); r.err != nil {
				r.isAbandoned = ctx.Err() != nil || errors.Is(r.err, ErrNoLeader)
				f.forget(r)
			}
			close(r.done)
			return r, r.err
		}
	}
}

// forget makes the next call begin another attempt, unless one has followed r already.
func (f *fence) forget(r *raising) { f.latest.CompareAndSwap(r, nil) }

// RemoveFences removes the fences whose names begin with prefix from every shard, which frees their space.
// A fence's name is its lock's [Lock.Key] up to and including the last slash. A removal lets no earlier
// holder write, and the present one raises its fence again. After an error, some may be left.
//
// It returns the number of fences that were removed, which is too low if a response was lost.
func (c *Client) RemoveFences(ctx context.Context, prefix string) (int64, error) {
	var removed atomic.Int64
	_, err := all(inShards(0, c.shards, func(shard int) (any, error) {
		for {
			count, err := c.step(ctx, shard, stepRemove, prefix)
			if removed.Add(count); count < fencesRemovedMax {
				return nil, err
			}
		}
	}))
	return removed.Load(), err
}
