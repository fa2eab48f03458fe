package corestone

import (
	"bytes"
	"cmp"
	"context"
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
	// Key alone, and "\x00" all keys from it. A read accepts the empty prefix, but a deletion of
	// every key needs "\x00" for both.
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
//
// The response may have at most 1 GiB. Use [Client.Scan] for a range that may be larger.
func (c *Client) Range(ctx context.Context, r RangeRequest) (RangeResponse, error) {
	return c.gather(ctx, r, nil)
}

// gather reads a range in each of its shards. If list is not nil, it lists that level of the range.
func (c *Client) gather(ctx context.Context, r RangeRequest, list *ListRequest) (RangeResponse, error) {
	if err := c.checkRange(r); err != nil {
		return RangeResponse{}, err
	}
	first, end := c.shardsOf(r.Key, r.End)
	cursor := make(Cursor, c.shards)
	parts, err := all(inShards(first, end, func(shard int) (RangeResponse, error) {
		var k *call
		if list == nil {
			k = rangeCall(shard, r.forOneOf(end-first))
		} else {
			k = listCall(shard, *list)
		}
		response, err := invoke(ctx, c, k, (*decoder).rangeResponse)
		cursor[shard] = cmp.Or(max(r.revisionIn(shard), 0), response.Revision)
		return response, err
	}))
	if err != nil {
		return RangeResponse{}, err
	}
	sum := merge(r, parts)
	if list != nil {
		// A folder may have keys in several shards.
		sum.KVs = slices.CompactFunc(sum.KVs, func(a, b KeyValue) bool { return a.Key == b.Key })
	}
	if sum.Cursor = cursor; 0 < r.Limit && r.Limit < int64(len(sum.KVs)) {
		clear(sum.KVs[r.Limit:])
		sum.KVs, sum.More = sum.KVs[:r.Limit], true
	}
	return sum, nil
}

// forOneOf returns the request for each of count shards, whose responses can then be merged.
func (r RangeRequest) forOneOf(count int) RangeRequest {
	if count > 1 {
		r.Order, r.KeysOnly = max(r.Order, SortAscend), r.KeysOnly && r.SortBy != SortByValue
	}
	return r
}

func (r RangeRequest) revisionIn(shard int) int64 {
	if r.At != nil {
		return r.At[shard]
	}
	return r.Revision
}

func merge(r RangeRequest, parts []RangeResponse) RangeResponse {
	if len(parts) == 1 {
		return parts[0]
	}
	sum := RangeResponse{Header: headerOf(parts[0].Header, len(parts))}
	for _, part := range parts {
		sum.KVs, sum.Count, sum.More = append(sum.KVs, part.KVs...), sum.Count+part.Count, sum.More || part.More
	}
	slices.SortFunc(sum.KVs, r.compare)
	if r.KeysOnly {
		for i := range sum.KVs {
			sum.KVs[i].Value = nil
		}
	}
	return sum
}

func byKey(a, b KeyValue) int { return strings.Compare(a.Key, b.Key) }

// compare is the order of a range over several shards.
func (r RangeRequest) compare(a, b KeyValue) int {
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
}
