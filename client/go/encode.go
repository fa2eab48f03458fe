package corestone

import "corestone.example/corestone/internal/wire"

// This file encodes the requests of docs/format/wire.md. Small fields and the reserved bytes
// after them are written as one little-endian number.

// The kinds of a transaction's operations.
const (
	opRange = iota + 1
	opPut
	opDelete
	opTxn
)

func (r RangeRequest) kind() kind {
	if r.Serializable {
		return localRead
	}
	return read
}

func rangeCall(shard int, r RangeRequest) *call {
	k := newCall(wire.Range, r.kind(), shard)
	k.request = r.appendBody(k.request, shard)
	return k
}

func putCall(shard int, r PutRequest) *call {
	k := newCall(wire.Put, write, shard)
	k.request = r.appendBody(k.request)
	return k
}

func deleteCall(shard int, r DeleteRequest) *call {
	k := newCall(wire.DeleteRange, write, shard)
	k.request = r.appendBody(k.request)
	return k
}

func txnCall(shard int, kind kind, r TxnRequest) *call {
	k := newCall(wire.Txn, kind, shard)
	k.request = r.appendBody(k.request, shard)
	return k
}

func compactCall(shard int, r CompactRequest) *call {
	return newCall(wire.Compact, write, shard, r.Before[shard], wire.Flags(r.Physical))
}

func selectCall(s site) *call {
	k := newCall(wire.KeyspaceSelect, control, s.shard, int64(s.keyspaceID))
	k.request = wire.AppendText(k.request, s.keyspace)
	return k
}

// How long a keyspace keeps its history.
const (
	retainByFlags = iota
	retainAll
	retainSeconds
	retainRevisions
)

func createKeyspaceCall(name string, o KeyspaceOptions) *call {
	var retention, amount int64 = retainByFlags, 0
	switch {
	case o.RetainFor < 0 || o.RetainRevisions < 0:
		retention = retainAll
	case o.RetainFor > 0:
		retention, amount = retainSeconds, wholeSeconds(o.RetainFor)
	case o.RetainRevisions > 0:
		retention, amount = retainRevisions, o.RetainRevisions
	}
	k := newCall(wire.KeyspaceCreate, write, 0, o.QuotaBytes, amount, int64(max(o.Shards, 1))|retention<<16)
	k.request = wire.AppendText(k.request, name)
	return k
}

func dropKeyspaceCall(name string) *call {
	k := newCall(wire.KeyspaceDrop, write, 0)
	k.request = wire.AppendText(k.request, name)
	return k
}

// appendPair appends the end that most requests share: two sizes, the flags, and the two strings.
func appendPair[T string | []byte](b []byte, key string, second T, flags int64) []byte {
	b = wire.AppendInts(wire.AppendSizes(b, len(key), len(second)), flags)
	return append(append(b, key...), second...)
}

func (r RangeRequest) appendBody(b []byte, shard int) []byte {
	if r.Key == "" && r.End == noEnd {
		r.Key = "\x00"
	}
	b = wire.AppendInts(b, r.Limit, r.revisionIn(shard),
		r.MinModRevision, r.MaxModRevision, r.MinCreateRevision, r.MaxCreateRevision)
	flags := wire.Flags(r.Serializable, r.KeysOnly, r.CountOnly)
	return appendPair(b, r.Key, r.End, int64(r.Order)|int64(r.SortBy)<<8|flags<<16)
}

func (r PutRequest) appendBody(b []byte) []byte {
	flags := wire.Flags(r.Previous, r.IgnoreValue, r.IgnoreLease)
	return appendPair(wire.AppendInts(b, int64(r.Lease)), r.Key, r.Value, flags)
}

func (r DeleteRequest) appendBody(b []byte) []byte {
	return appendPair(b, r.Key, r.End, wire.Flags(r.Previous))
}

func (r WatchRequest) appendBody(b []byte, start, credit int64) []byte {
	flags := wire.Flags(r.ProgressNotify, r.Previous, r.NoPuts, r.NoDeletes)
	return appendPair(wire.AppendInts(b, start, credit), r.Key, r.End, flags)
}

func (r TxnRequest) appendBody(b []byte, shard int) []byte {
	b = wire.AppendSizes(b, len(r.If), len(r.Then), len(r.Else), 0)
	for _, c := range r.If {
		if c.Field == FieldValue {
			c.Number = 0
		}
		b = wire.AppendSizes(wire.AppendInts(b, c.Number), len(c.Key), len(c.End), len(c.Value))
		b = append(b, byte(c.Is), byte(c.Field), byte(c.Field)+1, 0)
		b = append(append(append(b, c.Key...), c.End...), c.Value...)
	}
	for _, ops := range [][]Op{r.Then, r.Else} {
		for _, op := range ops {
			b = op.appendOp(b, shard)
		}
	}
	return b
}

func (r RangeRequest) appendOp(b []byte, shard int) []byte {
	return r.appendBody(wire.AppendInts(b, opRange), shard)
}

func (r PutRequest) appendOp(b []byte, _ int) []byte {
	return r.appendBody(wire.AppendInts(b, opPut))
}

func (r DeleteRequest) appendOp(b []byte, _ int) []byte {
	return r.appendBody(wire.AppendInts(b, opDelete))
}

func (r TxnRequest) appendOp(b []byte, shard int) []byte {
	return r.appendBody(wire.AppendInts(b, opTxn), shard)
}
