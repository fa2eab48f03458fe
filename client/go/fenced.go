package corestone

import (
	"context"
	"errors"
	"slices"
)

// A Fenced reads and writes any shard under a lock. It is safe for concurrent use.
//
// Before its first call in a shard, it raises the lock's fence there. From then on, that shard refuses
// the fenced writes of all earlier holders with [ErrFenced], however long they were delayed. Until a
// later holder raises the fence, this one can write there even if it has lost the lock.
//
// Its reads are linearizable. Once the fence was raised, they do not check that the lock is still held.
//
// Raising the fence in a shard takes three round trips.
//
// The lock's name must be shorter than 1,024 bytes. See docs/reference/coordination.md for the permission
// that a fence needs, and for what a full store or a restore does to it.
type Fenced struct {
	client *Client
	holder holder
	fences []fence // by shard
}

// Fenced returns the calls that are guarded by a lock of this client's keyspace. Keep the result for as
// long as the lock, because it remembers which fences it has raised.
func (c *Client) Fenced(lock *Lock) *Fenced {
	p := lock.place
	return &Fenced{c, holder{p.prefix, p.key, lock.token, p.session.id}, make([]fence, c.shards)}
}

// Raise raises the fence in every shard, so that no earlier holder can write anywhere.
func (f *Fenced) Raise(ctx context.Context) error { return f.raiseAll(ctx, 0, f.client.shards) }

func (f *Fenced) raiseAll(ctx context.Context, first, end int) error {
	_, err := all(inShards(first, end, func(shard int) (*raising, error) { return f.raiseIn(ctx, shard) }))
	return err
}

func (f *Fenced) raiseIn(ctx context.Context, shard int) (*raising, error) {
	return f.fences[shard].await(ctx, func() error { return f.client.raise(ctx, shard, &f.holder) })
}

func (f *Fenced) raiseFor(ctx context.Context, r RangeRequest) error {
	if err := f.client.checkRange(r); err != nil {
		return err
	}
	first, end := f.client.shardsOf(r.Key, r.End)
	return f.raiseAll(ctx, first, end)
}

// Get is like [Client.Get].
func (f *Fenced) Get(ctx context.Context, key string) (KeyValue, error) {
	if _, err := f.raiseIn(ctx, f.client.ShardOf(key)); err != nil {
		return KeyValue{}, err
	}
	return f.client.Get(ctx, key)
}

// Range is like [Client.Range], but ignores Serializable.
func (f *Fenced) Range(ctx context.Context, r RangeRequest) (RangeResponse, error) {
	if err := f.raiseFor(ctx, r); err != nil {
		return RangeResponse{}, err
	}
	r.Serializable = false
	return f.client.Range(ctx, r)
}

// List is like [Client.List], but ignores Serializable.
func (f *Fenced) List(ctx context.Context, r ListRequest) (ListResponse, error) {
	if err := f.raiseFor(ctx, r.asRange()); err != nil {
		return ListResponse{}, err
	}
	r.Serializable = false
	return f.client.List(ctx, r)
}

// Put is like [Client.Put].
func (f *Fenced) Put(ctx context.Context, r PutRequest) (PutResponse, error) {
	response, err := f.Txn(ctx, TxnRequest{Then: []Op{r}})
	if err != nil {
		return PutResponse{}, err
	}
	return PutResponse{response.Header, response.Responses[0].Put.Previous}, nil
}

// Delete is like [Client.Delete], but refuses a range that may have keys in several shards.
func (f *Fenced) Delete(ctx context.Context, r DeleteRequest) (DeleteResponse, error) {
	if first, end := f.client.shardsOf(r.Key, r.End); end-first > 1 {
		return DeleteResponse{}, invalid("a fenced deletion must stay within one shard; keep its range within " +
			"a prefix that includes a tag, as in {user1}/, or delete the keys one by one")
	}
	response, err := f.Txn(ctx, TxnRequest{Then: []Op{r}})
	if err != nil {
		return DeleteResponse{}, err
	}
	deleted := *response.Responses[0].Delete
	deleted.Header = response.Header
	return deleted, nil
}

// Txn is like [Client.Txn]. One that cannot write counts as a read, and ignores Serializable.
func (f *Fenced) Txn(ctx context.Context, r TxnRequest) (TxnResponse, error) {
	plan := f.client.planOf(r)
	if plan.err != nil {
		return TxnResponse{}, plan.err
	}
	for isRepeat := false; ; isRepeat = true {
		raised, err := f.raiseIn(ctx, plan.shard)
		if err != nil {
			return TxnResponse{}, err
		}
		if plan.kind != write {
			return f.client.Txn(ctx, r.linearizable())
		}
		response, err := f.client.extendedTxn(ctx, plan.shard, r, &f.holder)
		if !errors.Is(err, ErrFenced) {
			return response, err
		}
		// The write has changed nothing. The lock may still be held, if the fence was removed.
		if f.fences[plan.shard].forget(raised); isRepeat {
			return TxnResponse{}, err
		}
	}
}

// linearizable returns a copy in which no range is serializable.
func (r TxnRequest) linearizable() TxnRequest {
	r.Then, r.Else = slices.Clone(r.Then), slices.Clone(r.Else)
	for _, ops := range [][]Op{r.Then, r.Else} {
		for i, op := range ops {
			switch op := op.(type) {
			case RangeRequest:
				op.Serializable = false
				ops[i] = op
			case TxnRequest:
				ops[i] = op.linearizable()
			}
		}
	}
	return r
}
