package corestone

import (
	"cmp"
	"context"
	"slices"
)

const txnDepthMax = 128

// A TxnRequest atomically runs Then if all comparisons are true, and otherwise Else. All its keys
// and ranges must be in one shard.
type TxnRequest struct {
	If         []Compare
	Then, Else []Op
}

// An Op is a [RangeRequest], [PutRequest], [DeleteRequest] or [TxnRequest], and not a pointer to one.
// The outermost transaction also takes an [AddRequest], [AppendRequest], [PutWithTTLRequest] or one [ClaimRequest].
//
// If the store refuses one of these four, it refuses the whole transaction. Their results are in
// the fields Add, Append, PutWithTTL and Claim of an [OpResponse].
type Op interface {
	appendOp(b []byte, shard int) []byte
}

// A Compare compares a field of a key with Number or Value. The numbers of a missing key are 0,
// and every comparison of its value is false.
//
// A comparison with a Value needs the Field [FieldValue].
type Compare struct {
	Key, End string // with an End, it must be true for each key of the range
	Field    Field
	Is       Relation
	Number   int64
	Value    []byte
}

// A Field is the part of a key that is compared.
type Field uint8

// The fields of a [KeyValue] that can be compared.
const (
	FieldVersion Field = iota
	FieldCreateRevision
	FieldModRevision
	FieldValue
	FieldLease
)

// A Relation is how a key's field must relate to the operand of a comparison.
type Relation uint8

// The relations. Equal is the default.
const (
	Equal Relation = iota
	Greater
	Less
	NotEqual
)

// A TxnResponse has one response for each operation that ran.
type TxnResponse struct {
	Header
	Succeeded bool // all comparisons were true
	Responses []OpResponse
}

// An OpResponse has exactly one field set.
type OpResponse struct {
	Range  *RangeResponse
	Put    *PutResponse
	Delete *DeleteResponse
	Txn    *TxnResponse

	Add        *AddResponse
	Append     *AppendResponse
	PutWithTTL *Lease
	Claim      *ClaimResponse
}

// Txn runs a transaction. A false comparison is not an error.
func (c *Client) Txn(ctx context.Context, r TxnRequest) (TxnResponse, error) {
	plan := c.planOf(r)
	switch {
	case plan.err != nil:
		return TxnResponse{}, plan.err
	case plan.isExtended:
		return c.extendedTxn(ctx, plan.shard, r, nil)
	}
	return invoke(ctx, c, txnCall(plan.shard, plan.kind, r), (*decoder).txnResponse)
}

// A txnPlan finds a transaction's shard and kind. It also refuses what a member would take for
// malformed input, because that would close the connection of all callers.
type txnPlan struct {
	client     *Client
	shard      int
	kind       kind
	isExtended bool // it has a computed put
	err        error
}

func (c *Client) planOf(r TxnRequest) txnPlan {
	p := txnPlan{client: c, shard: noShard, kind: localRead}
	p.add(r, 1)
	p.shard = max(p.shard, 0)
	return p
}

func (p *txnPlan) add(r TxnRequest, depth int) {
	if depth > txnDepthMax {
		p.err = errTooManyOps
	}
	for _, compare := range r.If {
		if p.addRange(compare.Key, compare.End); compare.Field > FieldLease || compare.Is > NotEqual {
			p.err = invalid("a comparison has an unknown field or relation")
		} else if compare.Value != nil && compare.Field != FieldValue {
			p.err = invalid("a comparison with a Value needs Field: FieldValue")
		}
	}
	for _, ops := range [][]Op{r.Then, r.Else} {
		for i := 0; i < len(ops) && p.err == nil; i++ {
			switch op := ops[i].(type) {
			case RangeRequest:
				p.addRange(op.Key, op.End)
				p.err = cmp.Or(p.err, p.client.checkRange(op))
			case PutRequest:
				p.addRange(op.Key, "")
				p.kind = write
			case DeleteRequest:
				p.addRange(op.Key, op.End)
				p.kind = write
			case TxnRequest:
				p.add(op, depth+1)
			case AddRequest:
				p.addComputed(op.Key, depth)
			case AppendRequest:
				p.addComputed(op.Prefix, depth)
				if tag, _ := tagOf(op.Prefix); tag == "" && p.client.shards > 1 {
					p.err = invalid("in a sharded keyspace, the prefix of an append needs a tag in braces, as in {jobs}/")
				}
			case PutWithTTLRequest:
				if p.addComputed(op.Key, depth); op.TTL <= 0 {
					p.err = invalid("the put of the key %q has no TTL; set a positive one, or use a PutRequest", op.Key)
				}
			case ClaimRequest:
				p.addComputed(op.Marks, depth)
			default:
				p.err = invalid("an operation of a transaction is %T; pass a request by value", op)
			}
		}
	}
}

func (p *txnPlan) addComputed(key string, depth int) {
	p.addRange(key, "")
	if p.kind, p.isExtended = write, true; depth > 1 {
		p.err = invalid("a nested transaction cannot have an add, an append, a claim or a put with a TTL")
	}
}

// addRange leaves an empty key for the member to refuse.
func (p *txnPlan) addRange(key, rangeEnd string) {
	if key == "" && rangeEnd != noEnd {
		return
	}
	first, end := p.client.shardsOf(key, rangeEnd)
	if end-first > 1 || p.shard != noShard && p.shard != first {
		p.err = invalid("a transaction must stay within one shard; give its keys the same tag in braces, as in " +
			"{user1}/name and {user1}/email, and keep its ranges within a prefix that includes the tag")
	}
	p.shard = first
}

// cloneOps copies operations with their values, so that they can be sent after their call has returned.
func cloneOps(ops []Op, depth int) []Op {
	ops = slices.Clone(ops)
	for i := 0; i < len(ops) && depth <= txnDepthMax; i++ {
		switch op := ops[i].(type) {
		case PutRequest:
			op.Value = slices.Clone(op.Value)
			ops[i] = op
		case AppendRequest:
			op.Value = slices.Clone(op.Value)
			ops[i] = op
		case PutWithTTLRequest:
			op.Value = slices.Clone(op.Value)
			ops[i] = op
		case ClaimRequest:
			op.Value = slices.Clone(op.Value)
			ops[i] = op
		case AddRequest:
			if op.Bounds != nil {
				op.Bounds = pointerTo(*op.Bounds)
			}
			ops[i] = op
		case TxnRequest:
			compares := slices.Clone(op.If)
			for j := range compares {
				compares[j].Value = slices.Clone(compares[j].Value)
			}
			ops[i] = TxnRequest{compares, cloneOps(op.Then, depth+1), cloneOps(op.Else, depth+1)}
		}
	}
	return ops
}
