package corestone

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

const fakeInFlightMax = 8

// A fake is a member that completes handshakes and probes, and leaves other requests to its test.
type fake struct {
	ignored   atomic.Int32 // an opcode
	t         *testing.T
	ctx       context.Context
	listener  net.Listener
	requests  chan request
	condition atomic.Uint32
	lacks     atomic.Int64 // the features that it does not announce
	behind    atomic.Int32 // how many cluster versions it has fewer than the oldest member that the client accepts
	epoch     atomic.Int64 // if it is not 0, the member takes stamps
	hellos    atomic.Int32
	greeting  atomic.Value // the body of the last hello
	selects   atomic.Int32
	probes    atomic.Int32
}

type request struct {
	socket net.Conn
	opcode wire.Opcode
	id     uint64
	body   []byte
}

func newFake(t *testing.T, of cluster) *fake {
	m := &fake{t: t, ctx: tc.Context(t), listener: tc.Must(net.Listen("tcp", "127.0.0.1:0"))(t), requests: make(chan request, 100)}
	t.Cleanup(func() { m.listener.Close() })
	go func() {
		for socket, err := m.listener.Accept(); err == nil; socket, err = m.listener.Accept() {
			go m.serve(socket, of)
		}
	}()
	return m
}

func (m *fake) serve(socket net.Conn, of cluster) {
	defer socket.Close()
	for header := make([]byte, 32); tc.ErrorOf(io.ReadFull(socket, header)) == nil; {
		body := make([]byte, binary.LittleEndian.Uint32(header[16:])-32)
		io.ReadFull(socket, body)
		switch r := (request{socket, wire.Opcode(header[20]), binary.LittleEndian.Uint64(header[24:]), body}); r.opcode {
		case wire.Hello:
			m.greeting.Store(string(body))
			m.hellos.Add(1)
			r.send(r.opcode.Reply(), m.hello(of))
		case wire.KeyspaceSelect:
			m.selects.Add(1)
			r.send(r.opcode.Reply(), wire.AppendSizes(wire.AppendInts(nil, 0, 0, 1), 1))
		case wire.Conditions:
			m.probes.Add(1)
			r.send(r.opcode.Reply(), wire.AppendInts([]byte{byte(m.condition.Load())}, m.epoch.Load()))
		case wire.Versions:
			highest := byte(clusterVersionMin - m.behind.Load())
			r.send(r.opcode.Reply(), wire.AppendText(append(wire.AppendInts(nil, 0, 1), 1, 0, highest, 0), "fake"))
		case wire.Opcode(m.ignored.Load()):
		default:
			m.requests <- r
		}
	}
}

func (m *fake) hello(of cluster) []byte {
	b := wire.AppendSizes([]byte("corestne"), 1, 2<<20)
	b = wire.AppendInts(b, wire.Features&^m.lacks.Load(), int64(of.id), int64(m.listener.Addr().(*net.TCPAddr).Port))
	return wire.AppendInts(wire.AppendSizes(b, 0, 0, fakeInFlightMax, 0, 0), int64(of.identity))
}

func (m *fake) address() string { return m.listener.Addr().String() }

// connect returns a client at this member, which also lists the others.
func (m *fake) connect(others ...*fake) *Client {
	endpoints := []string{m.address()}
	c := open(m.t, Config{Endpoints: endpoints, KeepEndpointOrder: true})
	for _, other := range others {
		endpoints = append(endpoints, other.address())
	}
	tc.Check(m.t, c.SetEndpoints(endpoints...))
	return c
}

func (m *fake) expect(opcode wire.Opcode) (r request) {
	m.t.Helper()
	select {
	case r = <-m.requests:
	case <-m.ctx.Done():
	}
	tc.Same(m.t, r.opcode, opcode)
	return r
}

func (r request) send(opcode wire.Opcode, body []byte) {
	r.socket.Write(wire.AppendFrame(nil, opcode, 0, r.id, body, nil))
}

func (r request) reply(numbers ...int64) { r.send(r.opcode.Reply(), wire.AppendInts(nil, numbers...)) }

func (r request) refuse(err error) {
	r.send(wire.Error, wire.AppendText(wire.AppendSizes(nil, int(refusalIn(err).Code)), err.Error()))
}

func (r request) notify(opcode wire.Opcode, body []byte) {
	request{socket: r.socket}.send(opcode, body)
}

// listOf returns the body of a range's response, in which every revision is 5.
func listOf(count int64, keys ...string) []byte {
	var kvs []byte
	for _, key := range keys {
		kvs = append(wire.AppendSizes(wire.AppendInts(kvs, 5, 5, 1, 0), len(key), 0), key...)
	}
	return append(wire.AppendInts(nil, 5, 1, count, int64(len(kvs)), wire.Flags(count != int64(len(keys)))), kvs...)
}

// begin runs a method in the background, and returns a function that waits for its result.
func begin[Request, Response any](
	ctx context.Context, method func(context.Context, Request) (Response, error), r Request,
) func() (Response, error) {
	var response Response
	done := make(chan error, 1)
	go func() {
		var err error
		response, err = method(ctx, r)
		done <- err
	}()
	return func() (Response, error) {
		err := <-done
		return response, err
	}
}
