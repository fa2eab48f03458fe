package corestone

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"corestone.example/corestone/internal/wire"
)

const (
	outputSizeMax = 8 << 20
	// bulkSize is the amount of unsent data that delays a request noticeably.
	bulkSize = 256 << 10
)

var errLeft = errors.New("the client has left this member")

// A conn is one connection to a member. Callers append frames to its output, one goroutine writes
// all that have gathered, and another hands out the responses.
//
// Invariants:
//   - The goroutine that removes a call from calls is the only one to complete it.
//   - A call fails with errNotSent only if the member cannot execute it.
type conn struct {
	// These do not change after dial.
	client     *Client
	socket     net.Conn
	target     target
	stay       *stay
	hello      wire.HelloReply
	keyspaceID uint64
	cores      []uint16 // by shard
	logins     []atomic.Pointer[login]
	user       atomic.Pointer[string]

	// open ends with the connection, and active once it takes no new calls.
	open, active       context.Context
	endOpen, endActive context.CancelFunc

	health   atomic.Pointer[health]
	redirect atomic.Pointer[string]
	received atomic.Bool // since the last tick
	joining  atomic.Bool // a long response is arriving

	hasOutput, hasSpace signal
	// attention is raised for the owner on each tick, and when the member sends a redirect.
	attention signal
	queue     turn

	lastRefresh sync.Once

	mu      sync.Mutex
	output  []byte
	lastID  uint64
	takenID uint64           // no later request has been given to the socket
	calls   map[uint64]*call // nil for a call that was given up, which the member still counts
	watches map[uint64]*attachment
	queued  int // the callers that wait for space
	// A retired connection takes only control calls, whose probes keep it open for a slow call.
	// One that is ending takes none.
	retired, isEnding bool
}

func newConn(client *Client, socket net.Conn, t target, s *stay) *conn {
	c := &conn{
		client: client, socket: socket, target: t, stay: s, queue: newTurn(),
		hasOutput: make(signal, 1), hasSpace: make(signal, 1), attention: make(signal, 1),
		calls: map[uint64]*call{}, watches: map[uint64]*attachment{},
	}
	c.open, c.endOpen = context.WithCancel(s.ctx)
	c.active, c.endActive = context.WithCancel(c.open)
	context.AfterFunc(c.open, c.close)
	return c
}

// exchange sends a request once, and waits for its response.
func (c *conn) exchange(ctx context.Context, k *call) error {
	k.isSettled = false
	id, err := c.submit(ctx, k)
	if k.isSent = err == nil; !k.isSent {
		return err
	}
	if ended := ctx.Done(); ended == nil {
		err = <-k.done
	} else {
		select {
		case err = <-k.done:
		case <-ended:
			c.mu.Lock()
			c.giveUpLocked(id, ctx.Err())
			c.mu.Unlock()
			err = <-k.done
		}
	}
	return err
}

func (c *conn) submit(ctx context.Context, k *call) (uint64, error) {
	if !c.fits(k.request) {
		return 0, errTooLarge
	}
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if k.kind != control && (c.queued > 0 || c.isFullLocked()) {
		if err := c.awaitSpaceLocked(ctx); err != nil {
			return 0, err
		}
	}
	if c.isEnding || c.retired && k.kind != control {
		return 0, errNotSent
	}
	if k.stamper != nil {
		if err := k.stampFor(c); err != nil {
			return 0, err
		}
	}
	var trailer *wire.Trailer
	if k.hasTrailer {
		trailer = &k.trailer
	}
	id := c.requestLocked(k.opcode, k.shard, k.request, trailer)
	c.calls[id] = k
	return id, nil
}

func (c *conn) fits(body []byte) bool {
	return wire.HeaderSize+len(body)+len(wire.Trailer{}) <= c.hello.FrameSizeMax
}

// isFullLocked leaves half of the member's limit unused, so that it still reads probes.
func (c *conn) isFullLocked() bool {
	return len(c.calls) > c.hello.InFlightMax/2 || len(c.output) >= outputSizeMax
}

// awaitSpaceLocked releases the mutex while it waits. Callers continue in their order of arrival.
func (c *conn) awaitSpaceLocked(ctx context.Context) error {
	c.queued++
	defer func() { c.queued-- }()
	c.mu.Unlock()
	err := c.queue.take(ctx)
	c.mu.Lock()
	if err != nil {
		return err
	}
	defer c.queue.release()
	for c.isFullLocked() && !c.retired && ctx.Err() == nil {
		c.mu.Unlock()
		select {
		case <-c.hasSpace:
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	return ctx.Err()
}

func (c *conn) isCongested() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queued > 0 || len(c.output) >= bulkSize || c.joining.Load()
}

func (c *conn) requestLocked(opcode wire.Opcode, shard int, body []byte, trailer *wire.Trailer) uint64 {
	c.lastID++
	c.appendLocked(opcode, uint16(shard+1), c.lastID, body, trailer)
	return c.lastID
}

func (c *conn) appendLocked(opcode wire.Opcode, shard uint16, id uint64, body []byte, trailer *wire.Trailer) {
	if len(c.output) == 0 {
		c.hasOutput.raise()
	}
	c.output = wire.AppendFrame(c.output, opcode, shard, id, body, trailer)
}

// openWatch sends a WatchCreate, and passes the watch's messages to a.
func (c *conn) openWatch(a *attachment, shard int, body []byte) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !c.fits(body):
		return 0, errTooLarge
	case c.retired:
		return 0, errNotSent
	}
	id := c.requestLocked(wire.WatchCreate, shard, body, nil)
	c.watches[id] = a
	return id, nil
}

// sendToWatch does nothing if the watch has ended.
func (c *conn) sendToWatch(id uint64, opcode wire.Opcode, body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watches[id] != nil {
		c.appendLocked(opcode, 0, id, body, nil)
	}
	if opcode == wire.WatchCancel {
		delete(c.watches, id)
	}
}

func (c *conn) giveUpLocked(id uint64, err error) {
	k := c.calls[id]
	if k == nil {
		return
	}
	if k.kind == write || k.opcode.IsCancelable() {
		c.appendLocked(wire.Cancel, 0, id, nil, nil)
	}
	c.calls[id] = nil
	k.done <- err
}

// giveUpShards ends the calls of some shards, because another member serves those better.
func (c *conn) giveUpShards(isAffected func(shard int) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, k := range c.calls {
		if k != nil && k.kind != control && isAffected(k.shard) {
			c.giveUpLocked(id, c.lost(errLeft))
		}
	}
	// Waiting callers would get no space before the member responds.
	if c.queued > 0 && c.trouble() == silent {
		c.retireLocked()
	}
}

// retire takes no more calls. The connection closes once those in flight have ended.
func (c *conn) retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retireLocked()
}

func (c *conn) retireLocked() {
	c.retired = true
	c.endActive()
	c.hasSpace.raise()
}

// endLocked returns the requests after lastExecuted to their callers, and sends no more.
func (c *conn) endLocked(lastExecuted uint64) {
	c.retireLocked()
	c.isEnding = true
	for id, k := range c.calls {
		if id > lastExecuted && k != nil {
			c.calls[id] = nil
			k.done <- errNotSent
		}
	}
}

func (c *conn) isDrained() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.calls {
		if k != nil {
			return false
		}
	}
	return c.retired && len(c.watches) == 0
}

func (c *conn) close() { c.fail(errLeft) }

// fail ends the connection and all its calls.
func (c *conn) fail(cause error) {
	c.mu.Lock()
	c.endLocked(c.takenID)
	for id := range c.calls {
		c.giveUpLocked(id, c.lost(cause))
	}
	// The writer must not find the requests that were reported as not sent.
	c.output, c.calls, c.watches = nil, nil, nil
	c.mu.Unlock()
	c.endOpen()
	c.socket.Close()
}

func (c *conn) lost(cause error) error {
	switch {
	case context.Cause(c.stay.ctx) == ErrClosed:
		return ErrClosed
	case errors.Is(cause, wire.ErrMalformed):
		// Repeating a request would probably break the next connection too.
		return cause
	}
	return fmt.Errorf("%w: %s: %v", errLost, c.target.name, cause)
}
