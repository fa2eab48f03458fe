package corestone

import (
	"bytes"
	"context"
	"fmt"
	"sync"

	"corestone.example/corestone/internal/wire"
)

// rangeHeaderSize is the part of a chunk that costs no credit.
const rangeHeaderSize = headerSize + 24

// A stream is one shard's part of a scan: a call whose response may follow some chunks.
//
// Invariants:
//   - All chunks come from one request, so they have one revision of one history.
//   - The unread chunks exceed the window by less than one chunk.
type stream struct {
	request RangeRequest
	window  int64
	changed signal

	mu       sync.Mutex
	conn     *conn // nil before the first chunk
	id       uint64
	chunks   [][]byte
	unread   int64 // in credit
	hasEnded bool
	last     RangeResponse
	err      error
}

// run returns once the member has sent everything, which may be long before it is read.
func (s *stream) run(ctx context.Context, c *Client, shard int) {
	last, err := invoke(ctx, c, s.call(shard), (*decoder).rangeResponse)
	if s.hasBegun() && (isTransient(err) || isLoginExpired(err)) {
		err = fmt.Errorf("%w; %w", err, ErrInterrupted)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasEnded, s.last, s.err = true, last, err
	s.changed.raise()
}

func (s *stream) call(shard int) *call {
	k := newCall(wire.RangeStream, s.request.kind(), shard, s.window)
	k.request, k.stream = s.request.appendBody(k.request, shard), s
	return k
}

func (s *stream) hasBegun() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conn != nil
}

// onChunk holds the connection's mutex throughout, so that no chunk follows the end of its call.
func (c *conn) onChunk(m wire.Message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch k := c.calls[m.ID]; {
	case k == nil:
		// The scan was given up.
	case k.opcode != wire.RangeStream || len(m.Body) < rangeHeaderSize:
		c.giveUpLocked(m.ID, wire.Malformed("a chunk does not match its request"))
	case len(m.Body) == rangeHeaderSize:
		// Credit would not bound a queue of chunks without keys.
	case !k.stream.add(c, m):
		c.giveUpLocked(m.ID, wire.Malformed("a streamed range has exceeded its credit"))
	}
}

// add queues a chunk, unless the member had no credit for it.
func (s *stream) add(c *conn, m wire.Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unread >= s.window {
		return false
	}
	if m.Borrowed {
		m.Body = bytes.Clone(m.Body)
	}
	s.conn, s.id, s.chunks, s.unread = c, m.ID, append(s.chunks, m.Body), s.unread+costOf(m.Body)
	s.changed.raise()
	return true
}

func costOf(chunk []byte) int64 { return int64(len(chunk) - rangeHeaderSize) }

// next waits for a chunk, and lets the member replace it. After the chunks, it returns the response.
func (s *stream) next() (_ RangeResponse, isLast bool, _ error) {
	s.mu.Lock()
	for len(s.chunks) == 0 && !s.hasEnded {
		s.mu.Unlock()
		<-s.changed
		s.mu.Lock()
	}
	if len(s.chunks) == 0 {
		defer s.mu.Unlock()
		return s.last, true, s.err
	}
	chunk, conn, id := s.chunks[0], s.conn, s.id
	s.chunks[0], s.chunks, s.unread = nil, s.chunks[1:], s.unread-costOf(chunk)
	s.mu.Unlock()

	conn.creditStream(id, costOf(chunk))
	d := conn.decoder(chunk)
	return d.rangeResponse(), false, d.Finish()
}

func (c *conn) creditStream(id uint64, credit int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[id] != nil {
		c.appendLocked(wire.RangeCredit, 0, id, wire.AppendInts(nil, credit), nil)
	}
}
