// Package corestone is a client for corestone's binary protocol. Keys, revisions, transactions,
// watches and leases mean the same as in etcd. The manual is docs/go-client.md.
//
// A call waits for a member that can serve it until its context ends. The client repeats it after a
// failure, and a write is applied at most once. If the context ends before a write has its result, the
// error matches [ErrOutcomeUnknown].
//
// Structs may gain fields, so name the fields in their literals.
//
// # Failures
//
// The client leaves a member that fails, as described in docs/rust-client.md. It has no request
// timeout, so without a deadline, a write waits for as long as there is no leader. It repeats:
//
//   - any request that had not been sent when the connection failed, or that a member dropped while
//     shutting down;
//   - reads and lease renewals whose connection failed, whose member the client has left, or that a
//     member refused as unavailable;
//   - a request that the member refused because the connection must authenticate again;
//   - a write of keys, a grant or a revocation that may have taken effect. The call returns the
//     write's first result.
//
// It returns all other refusals to the caller, including temporary ones such as "etcdserver: too
// many requests". For any refusal, [errors.As] gives an [*Error] with the gRPC code and etcd's
// message. Once the context has ended, the error matches [context.Canceled] or
// [context.DeadlineExceeded].
//
// # Restored and replaced clusters
//
// The client does not move to another cluster, such as a cluster that has taken over a member's
// address. The exception is a restore or the cut-over to a standby. The client moves when most of its
// endpoints lead to one new cluster, and no endpoint leads to a serving member of the old cluster.
//
// Before a watch resumes, the member must prove that it has the history that the watch has
// delivered. A watch that is created after the move has no such proof for the revision that it starts
// from. A member keeps this proof for the writes of its last 32 leaders. A watch whose last event is
// older notices a restore only if the cluster is another one, or the revision is lower.
//
// # Shards
//
// The same [Client] works with any number of shards. With several, it connects to the core that leads
// each shard, merges ranges and watches, and grants a lease in every shard. A [Cursor] has one
// revision per shard.
//
// A transaction must stay in one shard, so give its keys the same tag, as in {ann}/name and
// {ann}/city. The guarantee of each request is listed in docs/rust-client.md.
package corestone

import (
	"context"
	"crypto/tls"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"corestone.example/corestone/internal/hosts"
	"corestone.example/corestone/internal/wire"
)

// Config says where and as whom a client connects.
type Config struct {
	// Endpoints are the members' client or binary URLs, each as HOST:PORT or with the scheme
	// http, https, unix or unixs. List every member, or a name that has all their addresses.
	// The default port is 2379.
	Endpoints []string
	// KeepEndpointOrder prefers the endpoints in the given order, as when the first is the nearest.
	// Otherwise each client draws its own order, which spreads a fleet over the members.
	KeepEndpointOrder bool
	// Keyspace is NAME, or NAME/NUMBER for one shard alone. If it is empty, the port or the TLS
	// server name decides, and otherwise the default keyspace is used. The endpoints' host names
	// must then agree on the keyspace. A program that reads the name from its own configuration
	// must check that there is one.
	Keyspace string
	// TLS applies to all endpoints except those with the scheme http. If it is nil, only https and
	// unixs use TLS, with the system's certificate authorities.
	TLS *tls.Config
	// Username and Password are accepted also while the cluster has authentication disabled.
	// Without TLS, the password travels in plain text.
	Username, Password string
	// Credentials takes the place of Username and Password if they can change. It is called for
	// each login, on any goroutine. After a change of password, watches wait up to a minute for it
	// to return the new one.
	Credentials func() (user, password string)
}

// A Client uses one keyspace, with any number of shards. It is safe for concurrent use. Share one
// among all goroutines, because it sends concurrent requests together.
type Client struct {
	config Config
	ctx    context.Context
	cancel context.CancelCauseFunc

	endpoints atomic.Pointer[[]endpoint]
	site      atomic.Pointer[site]
	shards    int
	order     maphash.Seed
	stampers  []stamper // by shard
	proofs    sync.Map  // the wire.Trailer of each shard's last login

	// home carries the watches, and every call for which the router has no connection.
	home      *link
	router    router
	reserve   reserve
	histories []*history
	// streams keeps scans within a member's limit, which leaves space for other calls.
	streams quota
}

// Connect tries each endpoint once, and fails if none leads to the keyspace or if the password is
// refused. From then on the client reconnects by itself. The context bounds only this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	if !wire.IsText(config.Keyspace) || !wire.IsText(config.Username) || !wire.IsText(config.Password) {
		return nil, invalid("the keyspace, the user name and the password must be UTF-8 of at most 4096 bytes")
	}
	config.TLS = config.TLS.Clone()
	c := &Client{config: config, order: maphash.MakeSeed()}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.home = newLink(c.ctx, c)
	if err := c.start(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Client) start(ctx context.Context) error {
	if err := c.SetEndpoints(c.config.Endpoints...); err != nil {
		return err
	}
	c.site.Store(&site{stay: newStay(c.ctx), keyspace: c.config.Keyspace})
	first, err := c.newSearch(target{}).run(ctx)
	if err != nil {
		return err
	}
	c.shards, c.stampers = len(first.cores), make([]stamper, len(first.cores))
	c.streams = newQuota(max(first.hello.InFlightMax/4, c.shards))
	c.router = router{client: c, routes: make([]route, c.shards), members: map[uint64]*lanes{}}
	for shard := range c.shards {
		c.histories = append(c.histories, &history{shard: shard, turn: newTurn()})
	}
	c.home.install(first)
	go c.home.maintain(first.target)
	go c.drift(driftObservation)
	if first.trouble() == noTrouble {
		if _, err := first.logIn(ctx, 0); err != nil && !isTransient(err) {
			return err
		}
	}
	return nil
}

// Close ends the client's connections, calls, watches and sessions. It does not revoke leases,
// and always returns nil.
func (c *Client) Close() error {
	c.cancel(ErrClosed)
	return nil
}

// SetEndpoints replaces the endpoints. The client leaves an endpoint that is no longer listed.
// It ignores empty ones, and spaces around the others.
func (c *Client) SetEndpoints(endpoints ...string) error {
	var parsed []endpoint
	for _, text := range endpoints {
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		e, err := parseEndpoint(text, c.config.TLS != nil)
		if err != nil {
			return err
		}
		if c.config.Keyspace == "" && len(parsed) > 0 {
			if err := hosts.Check(parsed[0].name, e.name); err != nil {
				return invalid("%v, or set Keyspace", err)
			}
		}
		if !slices.Contains(parsed, e) {
			parsed = append(parsed, e)
		}
	}
	if len(parsed) == 0 {
		return invalid("no endpoint is given")
	}
	slices.SortStableFunc(parsed, func(a, b endpoint) int { return c.prefers(a.name, b.name) })
	c.endpoints.Store(&parsed)
	if conn := c.home.current(); conn != nil && !slices.Contains(parsed, conn.target.endpoint) {
		conn.retire()
	}
	return nil
}
