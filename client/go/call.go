package corestone

import (
	"context"
	"errors"
	"sync"

	"corestone.example/corestone/internal/wire"
)

// A kind says how a request may be treated.
type kind uint8

const (
	write     kind = iota // is repeated only by the rules of attempts
	read                  // can be repeated
	localRead             // can be repeated, and may succeed at a member without a leader
	control               // needs no login, and does not wait behind other calls
)

// A call is an encoded request, and later its response. The caller's goroutine encodes and decodes.
type call struct {
	opcode   wire.Opcode
	kind     kind
	shard    int
	request  []byte
	buffer   []byte
	response decoder
	done     chan error
	stream   *stream // nil unless the call is part of a scan

	trailer    wire.Trailer
	hasTrailer bool
	attempts
}

var callPool = sync.Pool{New: func() any { return &call{done: make(chan error, 1)} }}

// newCall returns a call whose request begins with the given numbers.
func newCall(opcode wire.Opcode, kind kind, shard int, numbers ...int64) *call {
	k := callPool.Get().(*call)
	k.opcode, k.kind, k.shard, k.request = opcode, kind, shard, wire.AppendInts(k.request[:0], numbers...)
	return k
}

// finish decodes the response unless the call has failed with err, and recycles the call.
func finish[T any](k *call, err error, decode func(*decoder) T) (result T, _ error) {
	if err == nil {
		decoded := decode(&k.response)
		if err = k.response.Finish(); err == nil {
			result = decoded
		} else {
			k.isInDoubt = k.kind == write
		}
	}
	if k.endStamp(); err != nil {
		err = k.conclude(err)
	}
	if k.response, k.stream, k.hasTrailer, k.attempts = (decoder{}), nil, false, (attempts{}); cap(k.request) <= bulkSize {
		callPool.Put(k)
	}
	return result, err
}

// ask runs a call once, on one connection.
func ask[T any](ctx context.Context, c *conn, k *call, decode func(*decoder) T) (T, error) {
	return finish(k, c.exchange(ctx, k), decode)
}

// invoke runs a call on the best connection for its shard.
func invoke[T any](ctx context.Context, c *Client, k *call, decode func(*decoder) T) (T, error) {
	return finish(k, c.run(ctx, c.home, k), decode)
}

// run repeats a call for as long as that is safe and may help.
func (c *Client) run(ctx context.Context, via *link, k *call) error {
	var pauses backoff
	// Both a shard's lane and the home connection may have a login that has expired.
	loginsLeft, isRouted := min(c.shards, 2), c.shards > 1 && via == c.home
	if k.kind == write && k.opcode.TakesStamp() {
		k.stamper = &c.stampers[k.shard]
	}
	for {
		if k.isInDoubt && requiresLeader(ctx) {
			// Programs take ErrNoLeader to mean that nothing has changed.
			ctx = withoutRequireLeader(ctx)
		}
		var conn *conn
		var err error
		if isRouted {
			conn = c.router.connFor(k.shard)
		}
		if conn == nil {
			if conn, err = via.await(ctx); err != nil {
				return err
			}
		}
		mayRepeat, err := conn.prepare(ctx, k.shard, k.kind)
		if err == nil {
			err = conn.exchange(ctx, k)
			if isRouted {
				c.router.onOutcome(k, err)
			}
			if err == nil || k.stream != nil && k.stream.hasBegun() {
				return err
			}
			if k.kind == write {
				mayRepeat = k.onFailure(err)
			} else {
				mayRepeat = errors.Is(err, errLost) || refusalIn(err).Code == codeUnavailable
			}
			// A learner has executed nothing, and the client leaves it once a voter responds.
			mayRepeat = mayRepeat || err == errNotSent || errors.Is(err, errLearner) && len(*c.endpoints.Load()) > 1
		}
		switch {
		case c.config.hasCredentials() && loginsLeft > 0 && isLoginExpired(err):
			loginsLeft--
			conn.retire()
		case !mayRepeat, errors.Is(err, ErrNoLeader) && requiresLeader(ctx):
			return err
		case !sleep(ctx, pauses.next()):
			return gaveUp(ctx, err)
		}
	}
}

// prepare does what must precede a request on this connection.
func (c *conn) prepare(ctx context.Context, shard int, kind kind) (mayRepeat bool, err error) {
	if (kind == localRead || c.health.Load().conditions[shard] != serving) && requiresLeader(ctx) {
		conditions, err := c.probe(ctx)
		if err != nil {
			return isTransient(err), err
		}
		if conditions[shard] != serving {
			return false, ErrNoLeader
		}
	}
	return c.logIn(ctx, shard)
}
