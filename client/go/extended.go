package corestone

import (
	"context"
	"math"
	"time"

	"corestone.example/corestone/internal/wire"
)

// This file encodes and decodes extended transactions, which have computed puts or a fence. See
// docs/design/coordination.md.

// The kinds of computations, and of their results.
const (
	computeSum = iota + 1
	computeKey
	computeLease
	computeClaim // its result is a key
)

// A computedOp is encoded as an ordinary put, and as a computation after the transaction.
type computedOp interface {
	Op
	appendComputation(b []byte) []byte
}

// extendedTxn runs a transaction that has passed its plan. fence may be nil.
func (c *Client) extendedTxn(ctx context.Context, shard int, r TxnRequest, fence *holder) (TxnResponse, error) {
	k := extendedCall(shard, r, fence)
	return invoke(ctx, c, k, func(d *decoder) TxnResponse { return d.extendedResponse(r, shard, k.sentAt) })
}

func extendedCall(shard int, r TxnRequest, fence *holder) *call {
	k := newCall(wire.ExtendedTxn, write, shard)
	k.request = appendComputations(appendComputations(r.appendBody(k.request, shard), r.Then), r.Else)
	if fence != nil {
		k.request = fence.appendBody(k.request)
	}
	return k
}

func appendComputations(b []byte, ops []Op) []byte {
	count := 0
	for _, op := range ops {
		if _, ok := op.(computedOp); ok {
			count++
		}
	}
	b = wire.AppendSizes(b, count)
	for position, op := range ops {
		if op, ok := op.(computedOp); ok {
			b = op.appendComputation(wire.AppendSizes(b, position))
		}
	}
	return b
}

func (r AddRequest) appendOp(b []byte, shard int) []byte {
	return PutRequest{Key: r.Key}.appendOp(b, shard)
}

func (r AddRequest) appendComputation(b []byte) []byte {
	bounds := Bounds{math.MinInt64, math.MaxInt64}
	if r.Bounds != nil {
		bounds = *r.Bounds
	}
	return wire.AppendInts(append(b, computeSum), r.Delta, bounds.Min, bounds.Max)
}

func (r AppendRequest) appendOp(b []byte, shard int) []byte {
	return PutRequest{Key: r.Prefix, Value: r.Value, Lease: r.Lease}.appendOp(b, shard)
}

func (r AppendRequest) appendComputation(b []byte) []byte { return append(b, computeKey) }

func (r PutWithTTLRequest) appendOp(b []byte, shard int) []byte {
	return PutRequest{Key: r.Key, Value: r.Value}.appendOp(b, shard)
}

func (r PutWithTTLRequest) appendComputation(b []byte) []byte {
	return wire.AppendInts(append(b, computeLease), wholeSeconds(r.TTL))
}

// extendedResponse reads a transaction's response, in which each computed put appears as an ordinary
// one, and then puts the results of those in their places. Each response fits its operation.
func (d *decoder) extendedResponse(request TxnRequest, shard int, sentAt time.Time) TxnResponse {
	const mismatch = "a response does not match its transaction"
	r, ops := d.txnResponse(), request.Then
	if !r.Succeeded {
		ops = request.Else
	}
	d.Require(r.Succeeded || len(request.If) > 0, mismatch)
	for i := 0; d.Require(len(r.Responses) == len(ops), mismatch) && i < len(ops); i++ {
		if _, ok := ops[i].(computedOp); ok {
			jobs := r.Responses[i].Range
			r.Responses[i] = d.computed(Header{Revision: r.Revision}, shard, sentAt)
			if next := r.Responses[i].Append; isClaim(ops[i]) && jobs != nil && next != nil {
				r.Responses[i] = OpResponse{Claim: &ClaimResponse{next.Header, jobs.KVs, next.Key}}
			}
		}
		d.Require(r.Responses[i].isFor(ops[i]), mismatch)
	}
	return r
}

// computed returns the zero value for a result of an unknown kind.
func (d *decoder) computed(h Header, shard int, sentAt time.Time) (r OpResponse) {
	switch d.Uint(1) {
	case computeSum:
		r.Add = &AddResponse{h, d.Int()}
	case computeKey:
		r.Append = &AppendResponse{h, string(d.Bytes(d.Uint(8)))}
	case computeLease:
		lease := Lease{Header: h, ID: LeaseID(d.Int()), TTL: seconds(d.Int()), home: pointerTo(shard)}
		r.PutWithTTL = pointerTo(shortest([]Lease{lease}, sentAt))
	}
	return r
}

func (r OpResponse) isFor(op Op) bool {
	switch op.(type) {
	case RangeRequest:
		return r.Range != nil
	case PutRequest:
		return r.Put != nil
	case DeleteRequest:
		return r.Delete != nil
	case AddRequest:
		return r.Add != nil
	case AppendRequest:
		return r.Append != nil
	case ClaimRequest:
		return r.Claim != nil
	case PutWithTTLRequest:
		return r.PutWithTTL != nil
	}
	return r.Txn != nil
}
