package corestone

import (
	"context"
	"sync"

	"corestone.example/corestone/internal/wire"
)

// A history proves on each new connection that a shard still has what its watches have delivered.
// The client learns the history ID of the newest revision that it has seen, and the next member
// compares that with its own.
//
// Invariants:
//   - Only the connection of the latest proof delivers messages.
//   - A member counts as lacking a revision only after a linearizable read, so one that lags is accepted.
type history struct {
	shard int
	turn  turn // held during a proof

	mu       sync.Mutex
	users    int
	stay     *stay
	conn     *conn // nil during a proof
	learning *conn // where the ID of seen is being asked for
	seen     int64
	known    evidence
	// gap is a new value each time that a proof has failed.
	gap *CompactedError
}

// A point is a revision with its history ID.
type point struct {
	revision int64
	id       uint64
}

// An evidence is a member's newest point, the ID of the later revisions that it reports in
// nextTerm, and its verdict on the client's point.
type evidence struct {
	point
	nextID, nextTerm, verdict uint64
}

const (
	contained    = 1
	notContained = 2
)

// join registers a watch, and returns the latest gap, which does not concern it.
func (h *history) join(current *stay) *CompactedError {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.users == 0 && (h.conn == nil || h.conn.active.Err() != nil) {
		h.stay, h.conn, h.seen, h.known = current, nil, 0, evidence{}
	}
	h.users++
	return h.gap
}

func (h *history) leave() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.users--
}

// prove admits a connection, and returns the latest gap.
func (h *history) prove(ctx context.Context, c *conn) (*CompactedError, error) {
	if err := h.turn.take(ctx); err != nil {
		return nil, err
	}
	defer h.turn.release()
	h.mu.Lock()
	defer h.mu.Unlock()
	if c.active.Err() != nil {
		return nil, errNotSent
	}
	if isAbroad := h.stay != c.stay; h.conn != c && (isAbroad || h.seen > 0) {
		h.conn = nil
		e, err := h.inquireLocked(ctx, c)
		if err != nil {
			return nil, err
		}
		if !h.continuesIn(e, isAbroad) {
			h.gap = &CompactedError{Shard: h.shard, Revision: e.revision}
		}
		h.seen, h.known = e.revision, e
	}
	h.stay, h.conn = c.stay, c
	return h.gap, nil
}

// continuesIn trusts the client's own cluster unless it shows a difference, and another only with a proof.
func (h *history) continuesIn(e evidence, isAbroad bool) bool {
	if isAbroad {
		return e.verdict == contained && h.known.revision == h.seen
	}
	return e.verdict != notContained && h.seen <= e.revision
}

// observe records the header of a watch's message, and reports whether that may be delivered.
func (h *history) observe(c *conn, header Header) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conn != c {
		return false
	}
	h.seen = max(h.seen, header.Revision)
	if h.known.revision < header.Revision && h.known.nextTerm == header.Term {
		h.known.point = point{header.Revision, h.known.nextID}
	}
	if h.known.revision < h.seen && h.learning != c {
		h.learning = c
		go h.learn(c)
	}
	return true
}

// learn asks until the ID of the newest revision seen is known.
func (h *history) learn(c *conn) {
	isDone := func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		if e, err := h.inquireLocked(c.active, c); err == nil && h.conn == c {
			h.seen, h.known = max(h.seen, e.revision), e
		}
		if h.learning == c && (h.known.revision == h.seen || h.users == 0) {
			h.learning = nil
		}
		return h.learning != c
	}
	for pauses := (backoff{}); !isDone() && sleep(c.active, pauses.next()); {
	}
}

// inquireLocked releases the mutex while it asks the member.
func (h *history) inquireLocked(ctx context.Context, c *conn) (evidence, error) {
	seen, known := h.seen, h.known.point
	h.mu.Unlock()
	defer h.mu.Lock()
	e, err := c.judge(ctx, h.shard, known)
	if err != nil || seen <= e.revision {
		return e, err
	}
	const linearizable = 1
	if _, err := ask(ctx, c, newCall(wire.MemberList, read, h.shard, linearizable), (*decoder).headerOnly); err != nil {
		return e, err
	}
	return c.judge(ctx, h.shard, known)
}

func (c *conn) judge(ctx context.Context, shard int, p point) (evidence, error) {
	return ask(ctx, c, newCall(wire.History, read, shard, p.revision, int64(p.id)), (*decoder).evidence)
}
