package corestone

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"corestone.example/corestone/internal/hosts"
	"corestone.example/corestone/internal/wire"
)

const connectTimeout = 2 * time.Second

// clusterVersionMin is the highest cluster version of release 0.2.4, by which the client recognises an older member.
const clusterVersionMin = 14

// A cluster has an ID that follows from its flags, and a random identity, which is 0 if unknown.
type cluster struct{ id, identity uint64 }

func (c cluster) matches(other cluster) bool {
	return c.id == other.id && (c.identity == other.identity || c.identity == 0 || other.identity == 0)
}

// A stay is the client's time in one cluster. Its end closes all connections to that cluster.
type stay struct {
	ctx context.Context
	end context.CancelFunc
	// epochs has the last that a member has reported for each shard, or 0 while its writes take no stamps.
	epochs [shardsMax]atomic.Uint64
}

func newStay(ctx context.Context) *stay {
	ctx, end := context.WithCancel(ctx)
	return &stay{ctx: ctx, end: end}
}

// A site is what a connection must lead to. A number that is 0 is not known yet, or does not matter.
type site struct {
	stay       *stay
	cluster    cluster
	member     uint64
	keyspace   string
	keyspaceID uint64
	shards     int
	// shard selects the member's core.
	shard int
}

// A strangerError says that an address leads to another cluster.
type strangerError struct{ cluster cluster }

func (e strangerError) Error() string {
	return fmt.Sprintf("this is another cluster than before, with the ID %x; "+
		"the client moves there once most of its endpoints lead to it", e.cluster.id)
}

// dial opens a connection. It sends nothing but a Hello to another cluster or member than the site's.
func (c *Client) dial(ctx context.Context, t target, s site) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	// A running client searches again, whereas a new one has a single attempt.
	var greetBy time.Time
	if s.cluster != (cluster{}) {
		greetBy = time.Now().Add(connectTimeout)
	}
	socket, err := (&net.Dialer{Deadline: greetBy}).DialContext(ctx, t.network, t.address)
	if err != nil {
		return nil, err
	}
	conn := newConn(c, socket, t, s.stay)
	stop := context.AfterFunc(ctx, conn.close)
	if err = conn.greet(greetBy); err == nil {
		err = conn.enter(ctx, s)
	}
	if !stop() {
		err = errors.New("the member did not respond in time")
	}
	if err != nil {
		conn.close()
		return nil, err
	}
	go conn.monitor()
	return conn, nil
}

// greet exchanges the hellos, and starts the reader and the writer.
func (c *conn) greet(deadline time.Time) error {
	stream, host := c.socket, c.target.host()
	if c.target.secure {
		config := cmp.Or(c.client.config.TLS.Clone(), &tls.Config{})
		// A configuration that is shared with a gRPC client may announce HTTP/2.
		config.ServerName, config.NextProtos = cmp.Or(config.ServerName, host), nil
		stream = tls.Client(stream, config)
		if keyspace, _ := hosts.Split(host); keyspace == "" {
			host = config.ServerName
		}
	}
	c.socket.SetDeadline(deadline)
	hello := wire.AppendHello(nil, wire.FrameSizeMax, wire.Features, "corestone-go")
	// The TLS server name is not enough, because a proxy may end TLS.
	if c.target.secure || c.target.network == "tcp" {
		hello = wire.AppendText(hello, host)
	}
	if _, err := stream.Write(wire.AppendFrame(nil, wire.Hello, 0, 0, hello, nil)); err != nil {
		return err
	}
	input := &observedInput{stream: stream, received: &c.received, joining: &c.joining}
	buffered := bufio.NewReaderSize(input, 64<<10)
	input.frames = wire.NewReader(buffered)
	start, err := buffered.Peek(7)
	if err != nil {
		return fmt.Errorf("no response to the handshake; check that this is a corestone member's port: %w", err)
	}
	if err := otherProtocol(start); err != nil {
		return err
	}
	m, err := input.frames.Next()
	if err != nil {
		return err
	}
	d := c.decoder(m.Body)
	if m.Opcode == wire.Error {
		// This is about one port, so it must not count as the cluster's refusal.
		return errors.New(d.refusal().Error())
	}
	d.Require(m.Opcode == wire.Hello.Reply(), "the first message is not a hello")
	reply := d.HelloReply()
	if err := d.Finish(); err != nil {
		return err
	}
	c.hello = reply
	c.socket.SetDeadline(time.Time{})
	go c.readLoop(input.frames)
	go c.writeLoop(stream)
	return nil
}

// otherProtocol recognises a TLS alert, an HTTP/1 status line and an HTTP/2 SETTINGS frame.
func otherProtocol(start []byte) error {
	switch {
	case bytes.HasPrefix(start, []byte{21, 3}) && bytes.HasPrefix(start[3:], []byte{0, 2}):
		return errors.New("this port requires TLS; connect with https://")
	case string(start) == "HTTP/1.", bytes.HasPrefix(start, []byte{0, 0}) && bytes.HasSuffix(start, []byte{4, 0, 0, 0}):
		return errors.New("this port serves only HTTP or gRPC, as etcd and proxies do; use a corestone member's own URL, " +
			"and upgrade a member of a release before 0.2.4")
	}
	return nil
}

func (c *conn) cluster() cluster { return cluster{c.hello.ClusterID, c.hello.Identity} }

// enter selects the keyspace, and asks whether the member can serve it.
func (c *conn) enter(ctx context.Context, s site) error {
	switch {
	case s.cluster != cluster{} && !s.cluster.matches(c.cluster()):
		return strangerError{c.cluster()}
	case s.member != 0 && s.member != c.hello.MemberID:
		return errors.New("this is another member")
	case c.hello.Features&wire.Features != wire.Features:
		return ErrMemberTooOld
	}
	// These two requests share a round trip.
	releaseErr := make(chan error, 1)
	go func() { releaseErr <- c.checkRelease(ctx) }()
	m, err := ask(ctx, c, selectCall(s), (*decoder).shardMap)
	if err = cmp.Or(err, <-releaseErr); err != nil {
		return err
	}
	if s.shards != 0 && s.shards != len(m.cores) {
		return &Error{codeFailedPrecondition, "corestone: the keyspace now has another number of shards; create a new client"}
	}
	c.keyspaceID, c.cores, c.logins = m.id, m.cores, make([]atomic.Pointer[login], len(m.cores))
	conditions, err := c.probe(ctx)
	c.health.Store(health{}.after(conditions))
	return err
}

func (c *conn) checkRelease(ctx context.Context) error {
	highest, err := ask(ctx, c, newCall(wire.Versions, control, noShard), (*decoder).clusterVersionMax)
	if err == nil && highest < clusterVersionMin {
		return ErrMemberTooOld
	}
	return err
}

// examine returns what a connection's member says promptly on a new one. This distinguishes a
// busy member from a frozen one.
func (c *Client) examine(old *conn) trouble {
	ctx, cancel := context.WithTimeout(old.active, connectTimeout/2)
	defer cancel()
	s := *c.site.Load()
	s.member = old.hello.MemberID
	conn, err := c.dial(ctx, old.target, s)
	if err != nil {
		return silent
	}
	defer conn.close()
	return conn.trouble()
}
