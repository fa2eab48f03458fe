package corestone

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"
)

// noEnd is the end of a range that has all keys from its first.
const noEnd = "\x00"

// PrefixEnd returns the end of the range of all keys that begin with prefix.
func PrefixEnd(prefix string) string {
	for end := []byte(prefix); len(end) > 0; end = end[:len(end)-1] {
		if last := &end[len(end)-1]; *last < 0xff {
			*last++
			return string(end)
		}
	}
	return noEnd
}

// A SortOrder is the direction in which a range is sorted.
type SortOrder uint8

// The orders. As in etcd, SortNone ascends, but may apply the limit before it sorts.
const (
	SortNone SortOrder = iota
	SortAscend
	SortDescend
)

// A SortTarget is the field by which a range is sorted.
type SortTarget uint8

// The fields by which a range can be sorted.
const (
	SortByKey SortTarget = iota
	SortByVersion
	SortByCreateRevision
	SortByModRevision
	SortByValue
)

// A RangeRequest reads keys. A range over several shards cannot name a revision or sort by one,
// except in At.
type RangeRequest struct {
	// Key is the first key, and End the key after the last; see [PrefixEnd]. An empty End selects
	// Key alone, and "\x00" all keys from it. If both are "\x00", the range has every key.
	Key, End string
	Limit    int64 // 0 for none
	// Revision or At reads the keys as they were.
	Revision int64
	At       Cursor

	Order  SortOrder
	SortBy SortTarget

	Serializable        bool // read one member's state, which needs no quorum but may be stale
	KeysOnly, CountOnly bool

	// These leave keys out, unless they are 0.
	MinModRevision, MaxModRevision       int64
	MinCreateRevision, MaxCreateRevision int64
}

// A RangeResponse has the keys of a range.
type RangeResponse struct {
	Header
	KVs    []KeyValue
	Count  int64  // the keys in the range, regardless of the limit and the filters
	More   bool   // there are more keys than KVs has
	Cursor Cursor // the revisions that were read; nil within a transaction
}

func (r RangeResponse) first() (kv KeyValue) {
	if len(r.KVs) > 0 {
		kv = r.KVs[0]
	}
	return kv
}

func (r RangeRequest) hasFilter() bool {
	return r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0
}

func (c *Client) checkRange(r RangeRequest) error {
	first, end := c.shardsOf(r.Key, r.End)
	switch {
	case r.Order > SortDescend || r.SortBy > SortByValue:
		return errSortOption
	case end-first > 1 && (r.Revision > 0 || r.hasFilter() || r.SortBy == SortByCreateRevision || r.SortBy == SortByModRevision):
		return invalid("each shard counts its own revisions, so a range over several shards cannot be read at one " +
			"revision, nor filtered or sorted by revision; use a cursor, or keys with one {tag}")
	case r.At == nil:
		return nil
	case r.Revision != 0:
		return invalid("a range cannot have both Revision and At")
	}
	return c.checkCursor(r.At)
}

// Range reads keys. Each shard is read atomically, at its own moment during the call.
func (c *Client) Range(ctx context.Context, r RangeRequest) (RangeResponse, error) {
	response, _, err := c.readShards(ctx, r)
	response.cut(r.Limit)
	return response, err
}

func (r *RangeResponse) cut(limit int64) {
	if 0 < limit && limit < int64(len(r.KVs)) {
		clear(r.KVs[limit:])
		r.KVs, r.More = r.KVs[:limit], true
	}
}

// readShards applies the limit to each shard. It returns all their keys in order, and their responses.
func (c *Client) readShards(ctx context.Context, r RangeRequest) (sum RangeResponse, parts []RangeResponse, err error) {
	if err := c.checkRange(r); err != nil {
		return sum, nil, err
	}
	first, end := c.shardsOf(r.Key, r.End)
	cursor := make(Cursor, c.shards)
	parts, err = all(inShards(first, end, func(shard int) (RangeResponse, error) {
		part := r
		if end-first > 1 {
			part.Order, part.KeysOnly = max(r.Order, SortAscend), r.KeysOnly && r.SortBy != SortByValue
		}
		response, err := invoke(ctx, c, rangeCall(shard, part), (*decoder).rangeResponse)
		cursor[shard] = cmp.Or(max(part.revisionIn(shard), 0), response.Revision)
		return response, err
	}))
	if err != nil {
		return sum, nil, err
	}
	if sum = parts[0]; len(parts) > 1 {
		sum = merge(r, parts)
	}
	sum.Cursor = cursor
	return sum, parts, nil
}

func (r RangeRequest) revisionIn(shard int) int64 {
	if r.At != nil {
		return r.At[shard]
	}
	return r.Revision
}

func merge(r RangeRequest, parts []RangeResponse) RangeResponse {
	sum := RangeResponse{Header: headerOf(parts[0].Header, len(parts))}
	for _, part := range parts {
		sum.KVs, sum.Count, sum.More = append(sum.KVs, part.KVs...), sum.Count+part.Count, sum.More || part.More
	}
	slices.SortFunc(sum.KVs, func(a, b KeyValue) int {
		keyOrder := byKey(a, b)
		order := keyOrder
		switch r.SortBy {
		case SortByVersion:
			order = cmp.Compare(a.Version, b.Version)
		case SortByValue:
			order = bytes.Compare(a.Value, b.Value)
		}
		if r.Order == SortDescend {
			order = -order
		}
		return cmp.Or(order, keyOrder)
	})
	if r.KeysOnly {
		for i := range sum.KVs {
			sum.KVs[i].Value = nil
		}
	}
	return sum
}

func byKey(a, b KeyValue) int { return strings.Compare(a.Key, b.Key) }

// Scan reads a range of any size in ascending key order, and yields it in parts whose size the
// client chooses. All parts have the same Header and Cursor. There is at least one, and only the
// last has Count and More. An error ends the sequence; it may be [ErrCompacted] if the scan is slow.
//
// The request must have no other order, and no revision filter.
func (c *Client) Scan(ctx context.Context, request RangeRequest) iter.Seq2[RangeResponse, error] {
	return func(yield func(RangeResponse, error) bool) {
		if request.Order == SortDescend || request.SortBy != SortByKey || request.hasFilter() {
			yield(RangeResponse{}, invalid("a scan cannot be sorted or filtered; use Range"))
			return
		}
		r, scanned, header := request, int64(0), Header{}
		for r.Limit = 16; ; {
			if request.Limit > 0 {
				r.Limit = min(r.Limit, request.Limit-scanned)
			}
			page, err := c.readPage(ctx, r)
			if err != nil {
				yield(page, err)
				return
			}
			page.cut(request.Limit - scanned)
			header = cmp.Or(header, page.Header)
			page.Header, page.Count = header, page.Count+scanned
			if scanned += int64(len(page.KVs)); !page.More || len(page.KVs) == 0 || scanned == request.Limit {
				yield(page, nil)
				return
			}
			r.Key, r.Limit = page.KVs[len(page.KVs)-1].Key+"\x00", nextLimit(r.Limit, page.KVs)
			r.Revision, r.At = 0, slices.Clone(page.Cursor)
			if page.Count, page.More = 0, false; !yield(page, nil) {
				return
			}
		}
	}
}

// readPage returns the keys up to the first one that some shard may have left out.
func (c *Client) readPage(ctx context.Context, r RangeRequest) (RangeResponse, error) {
	page, parts, err := c.readShards(ctx, r)
	for _, part := range parts {
		if part.More && len(part.KVs) > 0 {
			last, _ := slices.BinarySearchFunc(page.KVs, part.KVs[len(part.KVs)-1], byKey)
			page.cut(int64(last + 1))
		}
	}
	// The rest of a range may lie in fewer shards than its start.
	for shard := range page.Cursor {
		if r.At != nil && page.Cursor[shard] == 0 {
			page.Cursor[shard] = r.At[shard]
		}
	}
	return page, err
}

// nextLimit aims at pages of 1 MiB.
func nextLimit(limit int64, kvs []KeyValue) int64 {
	size := int64(0)
	for _, kv := range kvs {
		size += int64(kvHeaderSize + len(kv.Key) + len(kv.Value))
	}
	return max(1, min(limit<<20/size, 4*limit, 4096))
}
