package corestone

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sort"
)

// scanWindow is the size of a scan's unread keys at which the members pause it.
const scanWindow = 2 << 20

// Scan yields the result of [Client.Range] in parts, as fast as the loop takes them, so the range
// may have any size. Other calls pass a scan that waits. Leaving the loop cancels it, and so does
// the end of the context.
//
// There is at least one part. All have the same Cursor, and only the last has Header, Count and
// More. An error ends the sequence. After [ErrInterrupted] or [ErrCompacted], discard the parts
// and begin again.
//
// A member reads its keys at once, as for Range, if it must sort them.
//
// The client reads 2 MiB ahead of the loop, plus up to two messages per shard. A message has less
// than 256 KiB, or one key-value. If a member fails before any keys have come from its shard, the
// request is repeated. A later failure ends the scan with [ErrInterrupted].
//
// Each shard is read at one revision of its own and sends up to Limit keys, which the client merges
// in order. Any order but ascending keys counts as sorting. A scan needs a stream in each of its
// shards, and waits while the client has 1,024 streams open.
func (c *Client) Scan(ctx context.Context, r RangeRequest) iter.Seq2[RangeResponse, error] {
	return func(yield func(RangeResponse, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		s, err := c.startScan(ctx, r)
		for err == nil {
			if err = cmp.Or(s.fill(), ctx.Err()); err != nil {
				break
			}
			part, isLast := s.take()
			if (isLast || len(part.KVs) > 0) && !yield(part, nil) || isLast {
				return
			}
		}
		yield(RangeResponse{}, err)
	}
}

// A scan merges the streams of a range's shards.
type scan struct {
	request RangeRequest
	sources []*source
	cursor  Cursor
	taken   int64 // the keys so far, including those beyond the limit
}

// A source is a stream with the rest of its latest message.
type source struct {
	stream *stream
	shard  int
	rest   RangeResponse
	isLast bool
}

func (c *Client) startScan(ctx context.Context, r RangeRequest) (*scan, error) {
	if err := c.checkRange(r); err != nil {
		return nil, err
	}
	first, end := c.shardsOf(r.Key, r.End)
	if err := c.streams.take(ctx, end-first); err != nil {
		return nil, err
	}
	// The streams may still read the request after Scan has returned.
	r.At = slices.Clone(r.At)
	s := &scan{request: r, cursor: make(Cursor, c.shards)}
	for shard := first; shard < end; shard++ {
		stream := &stream{request: r.forOneOf(end - first), window: int64(scanWindow / (end - first)), changed: make(signal, 1)}
		s.sources, s.cursor[shard] = append(s.sources, &source{stream: stream, shard: shard}), max(r.revisionIn(shard), 0)
		go func() {
			defer c.streams.release(1)
			stream.run(ctx, c, shard)
		}()
	}
	return s, nil
}

// fill waits until each source has keys, or has ended.
func (s *scan) fill() (err error) {
	for _, from := range s.sources {
		for len(from.rest.KVs) == 0 && !from.isLast {
			if from.rest, from.isLast, err = from.stream.next(); err != nil {
				return err
			}
			s.cursor[from.shard] = cmp.Or(s.cursor[from.shard], from.rest.Revision)
		}
	}
	return nil
}

// take removes the keys that no later message can precede. It drops those beyond the limit, which
// are read only because each shard's count follows them.
func (s *scan) take() (part RangeResponse, isLast bool) {
	bound := s.bound()
	parts := make([]RangeResponse, len(s.sources))
	for i, from := range s.sources {
		kvs, n := from.rest.KVs, len(from.rest.KVs)
		if bound != nil && from != bound.source {
			n = sort.Search(n, func(j int) bool { return s.request.compare(kvs[j], bound.kv) > 0 })
		}
		parts[i] = from.rest
		parts[i].KVs, from.rest.KVs = kvs[:n], kvs[n:]
	}
	part = merge(s.request, parts)
	wanted := s.request.Limit - s.taken
	if s.taken += int64(len(part.KVs)); 0 < s.request.Limit && s.request.Limit < s.taken {
		part.KVs, part.More = part.KVs[:max(wanted, 0)], true
	}
	if bound != nil {
		part = RangeResponse{KVs: part.KVs}
	}
	part.Cursor = slices.Clone(s.cursor)
	return part, bound == nil
}

// A frontier is the last key that has come from a source with more to come.
type frontier struct {
	source *source
	kv     KeyValue
}

// bound returns the lowest frontier, or nil if all sources have ended.
func (s *scan) bound() (lowest *frontier) {
	for _, from := range s.sources {
		if kvs := from.rest.KVs; !from.isLast && (lowest == nil || s.request.compare(kvs[len(kvs)-1], lowest.kv) < 0) {
			lowest = &frontier{from, kvs[len(kvs)-1]}
		}
	}
	return lowest
}
