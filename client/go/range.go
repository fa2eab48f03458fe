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
	read := func(shard int, limit int64) (RangeResponse, error) {
		var k *call
		if list == nil {
			part := r.forOneOf(end - first)
			part.Limit = limit
			k = rangeCall(shard, part)
		} else {
			part := *list
			part.Limit = limit
			k = listCall(shard, part)
		}
		response, err := invoke(ctx, c, k, (*decoder).rangeResponse)
		cursor[shard] = cmp.Or(max(r.revisionIn(shard), 0), response.Revision)
		return response, err
	}
	parts, err := r.readParts(first, end, read)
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

// readParts reads from each shard what the page needs of it. A shard that is read again replaces its
// first response, so each is still read atomically.
func (r RangeRequest) readParts(first, end int, read func(shard int, limit int64) (RangeResponse, error)) ([]RangeResponse, error) {
	limit := r.firstLimit(end - first)
	parts, err := all(inShards(first, end, func(shard int) (RangeResponse, error) { return read(shard, limit) }))
	if err != nil || limit == r.Limit {
		return parts, err
	}
	isFinal := make([]bool, len(parts))
	// After deletions, a second response may have fewer rows, and the page then needs more of another shard.
	for err == nil {
		again := slices.DeleteFunc(r.incomplete(parts), func(at int) bool { return isFinal[at] })
		if len(again) == 0 {
			break
		}
		_, err = all(inShards(0, len(again), func(i int) (_ struct{}, err error) {
			at := again[i]
			parts[at], err = read(first+at, r.Limit)
			isFinal[at] = true
			return
		}))
	}
	return parts, err
}

// firstLimit is the limit with which each of several shards is read first. Hashing spreads keys evenly,
// so twice a shard's share of a page is nearly always enough. Any order but by key has the member sort
// the whole range, which must not happen twice.
func (r RangeRequest) firstLimit(shards int) int64 {
	const spareRows = 16
	if r.Limit <= 0 || shards <= 2 || r.CountOnly || r.SortBy != SortByKey {
		return r.Limit
	}
	return min(r.Limit/int64(shards)*2+spareRows, r.Limit)
}

// incomplete returns the positions of the parts that end before the page does, although their shards have more.
func (r RangeRequest) incomplete(parts []RangeResponse) (positions []int) {
	var keys []string
	for _, part := range parts {
		for _, kv := range part.KVs {
			keys = append(keys, kv.Key)
		}
	}
	slices.Sort(keys)
	if keys = slices.Compact(keys); r.Order == SortDescend {
		slices.Reverse(keys)
	}
	for at, part := range parts {
		if part.More && (int64(len(keys)) < r.Limit || len(part.KVs) == 0 ||
			r.compare(part.KVs[len(part.KVs)-1], KeyValue{Key: keys[r.Limit-1]}) < 0) {
			positions = append(positions, at)
		}
	}
	return positions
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
