package corestone

import (
	"cmp"
	"sync/atomic"

	"corestone.example/corestone/internal/wire"
)

const (
	headerSize   = 16
	kvHeaderSize = 40
	shardsMax    = 256
)

// A decoder reads the messages of docs/format/wire.md.
//
// Invariants:
//   - No result refers to the body, whose buffer is used again.
//   - Time and memory follow the body's size, whatever counts it claims.
type decoder struct {
	wire.Decoder
	origin Header // the cluster and the member
}

func (d *decoder) header() Header {
	h := d.origin
	h.Revision, h.Term = d.Int(), d.Uint(8)
	return h
}

func (d *decoder) headerOnly() Header {
	defer d.Rest()
	return d.header()
}

// refusal reads a whole Error message.
func (d *decoder) refusal() error {
	refusal := &Error{uint32(d.Uint(4)), d.Text()}
	return cmp.Or[error](d.Finish(), refusal)
}

func (d *decoder) goAway() (lastID uint64) {
	lastID, _, _ = d.Uint(8), d.Uint(4), d.Text()
	return lastID
}

func (d *decoder) kv() KeyValue {
	kv := KeyValue{CreateRevision: d.Int(), ModRevision: d.Int(), Version: d.Int(), Lease: LeaseID(d.Int())}
	keySize, valueSize := d.Uint(4), d.Uint(4)
	kv.Key, kv.Value = string(d.Bytes(keySize)), append([]byte(nil), d.Bytes(valueSize)...)
	return kv
}

func (d *decoder) kvs(size uint64) []KeyValue {
	list, count := decoder{Decoder: wire.NewDecoder(d.Bytes(size))}, 0
	ahead := list
	for ; ahead.Len() > 0; count++ {
		ahead.Bytes(kvHeaderSize - 8)
		ahead.Bytes(ahead.Uint(4) + ahead.Uint(4))
	}
	if !d.Require(ahead.Finish() == nil, "a list of keys is cut off") || count == 0 {
		return nil
	}
	kvs := make([]KeyValue, count)
	for i := range kvs {
		kvs[i] = list.kv()
	}
	return kvs
}

func (d *decoder) rangeResponse() RangeResponse   { return d.rangeBody(d.header()) }
func (d *decoder) putResponse() PutResponse       { return d.putBody(d.header()) }
func (d *decoder) deleteResponse() DeleteResponse { return d.deleteBody(d.header()) }
func (d *decoder) txnResponse() TxnResponse       { return d.txnBody(d.header(), 1) }

func (d *decoder) rangeBody(h Header) RangeResponse {
	count, size := d.Int(), d.Uint(8)
	return RangeResponse{Header: h, Count: count, More: d.AtMost(1, 8) == 1, KVs: d.kvs(size)}
}

func (d *decoder) putBody(h Header) PutResponse {
	r := PutResponse{Header: h}
	if kvs := d.kvs(d.Uint(8)); len(kvs) > 0 && d.Require(len(kvs) == 1, "a put has replaced several keys") {
		r.Previous = &kvs[0]
	}
	return r
}

func (d *decoder) deleteBody(h Header) DeleteResponse {
	return DeleteResponse{Header: h, Deleted: d.Int(), Previous: d.kvs(d.Uint(8))}
}

func (d *decoder) txnBody(h Header, depth int) TxnResponse {
	count := d.Uint(4)
	r := TxnResponse{Header: h, Succeeded: d.AtMost(1, 4) == 1}
	for ; d.Require(depth <= txnDepthMax, "transactions are nested too deeply") && count > 0; count-- {
		var op OpResponse
		switch kind, h := d.Uint(8), (Header{Revision: d.Int()}); kind {
		case opRange:
			op.Range = pointerTo(d.rangeBody(h))
		case opPut:
			op.Put = pointerTo(d.putBody(h))
		case opDelete:
			op.Delete = pointerTo(d.deleteBody(h))
		case opTxn:
			op.Txn = pointerTo(d.txnBody(h, depth+1))
		default:
			d.Require(false, "unknown kind of operation")
		}
		r.Responses = append(r.Responses, op)
	}
	return r
}

func pointerTo[T any](value T) *T { return &value }

func (d *decoder) watchEvents() WatchResponse {
	r := WatchResponse{Header: d.header()}
	allFlags := d.Bytes(d.AtMost(uint64(d.Len()/kvHeaderSize), 4))
	r.Events = make([]Event, len(allFlags))
	for i, flags := range allFlags {
		d.Require(flags <= 3, "an event has unknown flags")
		r.Events[i] = Event{Deleted: flags&1 != 0, KV: d.kv()}
		if flags&2 != 0 {
			r.Events[i].Previous = pointerTo(d.kv())
		}
	}
	return r
}

// watchCanceled returns the reason why a watch has ended.
func (d *decoder) watchCanceled(shard int) error {
	_, compacted, reason := d.header(), d.Int(), d.Text()
	if compacted > 0 {
		return &CompactedError{shard, compacted, reason}
	}
	return &Error{codeFailedPrecondition, cmp.Or(reason, "etcdserver: watch canceled")}
}

func (d *decoder) lease() Lease {
	return Lease{Header: d.header(), ID: LeaseID(d.Int()), TTL: seconds(d.Int())}
}

func (d *decoder) leaseStatus() LeaseStatus {
	s := LeaseStatus{Header: d.header(), ID: LeaseID(d.Int()), Remaining: seconds(d.Int()), TTL: seconds(d.Int())}
	for d.Len() > 0 {
		s.Keys = append(s.Keys, string(d.Bytes(d.Uint(4))))
	}
	return s
}

func (d *decoder) leases() LeasesResponse {
	r := LeasesResponse{Header: d.header()}
	for d.Len() > 0 {
		r.IDs = append(r.IDs, LeaseID(d.Int()))
	}
	return r
}

// reports returns each shard's condition, and stores its epoch, which a member that is starting lacks.
// A dropped keyspace has no condition, and counts as served: its requests get their refusal.
func (d *decoder) reports(epochs []atomic.Uint64) []byte {
	conditions := make([]byte, len(epochs))
	for shard := 0; shard < len(epochs) && d.Len() > 0; shard++ {
		conditions[shard] = byte(d.Uint(1))
		if epoch := d.Uint(8); epoch != 0 {
			epochs[shard].Store(epoch)
		}
	}
	return conditions
}

// proof reads the response to a login.
func (d *decoder) proof() (proof wire.Trailer) {
	if d.header(); d.Len() > 0 {
		copy(proof[:], d.Bytes(uint64(len(proof))))
	}
	return proof
}

func (d *decoder) evidence() evidence {
	return evidence{
		point:  point{d.header().Revision, d.Uint(8)},
		nextID: d.Uint(8), nextTerm: d.Uint(8), verdict: d.AtMost(notContained, 1),
	}
}

type shardMap struct {
	id    uint64
	cores []uint16
}

func (d *decoder) shardMap() (m shardMap) {
	_, m.id = d.header(), d.Uint(8)
	for range d.AtMost(min(uint64(d.Len()/2), shardsMax), 2) {
		m.cores = append(m.cores, uint16(d.Uint(2)))
	}
	d.Require(len(m.cores) > 0, "a keyspace has no shards")
	return m
}

// clusterVersionMax reads the response to Versions.
func (d *decoder) clusterVersionMax() uint64 {
	_, _, highest, _ := d.header(), d.Uint(2), d.Uint(2), d.Text()
	return highest
}

type leader struct{ term, member uint64 }

func (d *decoder) leader() leader { return leader{d.header().Term, d.Uint(8)} }

// memberURLs returns the URLs at which each member serves this protocol.
func (d *decoder) memberURLs() map[uint64][]string {
	urls := map[uint64][]string{}
	for d.header(); d.Len() > 0; {
		id, others, wanted := d.Uint(8), d.AtMost(64, 4)+d.AtMost(64, 4), d.AtMost(64, 4)
		d.AtMost(1, 4)
		for range 1 + others {
			d.Text()
		}
		for range wanted {
			urls[id] = append(urls[id], d.Text())
		}
	}
	return urls
}

func (d *decoder) keyspaces() (list []Keyspace) {
	for d.header(); d.Len() > 0; {
		k := Keyspace{ID: d.Uint(8)}
		d.AtMost(2, 1)
		quota, amount, shards := d.Int(), d.Int(), d.Uint(2)
		k.QuotaBytes, k.Shards = quota, int(shards)
		switch d.AtMost(retainRevisions, 1) {
		case retainAll:
			k.RetainRevisions = -1
		case retainSeconds:
			k.RetainFor = seconds(amount)
		case retainRevisions:
			k.RetainRevisions = amount
		}
		d.AtMost(1, 5)
		k.Name = d.Text()
		list = append(list, k)
	}
	return list
}
