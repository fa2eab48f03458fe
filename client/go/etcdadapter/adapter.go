// Package etcdadapter runs a program that was written for etcd's client over corestone's binary
// protocol. Replace clientv3.New with [New]. The sections below list the differences from etcd's client.
//
// # Protocols
//
// KV, Watcher and Lease use the binary protocol, at one member at a time. Cluster, Auth and
// Maintenance still use gRPC, and so do clientv3.NewKV, NewWatcher and NewLease.
//
// At an endpoint without the binary protocol, calls wait as for an unreachable endpoint, and the
// client logs the reason.
//
// # Configuration
//
//   - DialOptions that only tune gRPC, such as WithBlock or WithKeepaliveParams, apply to the calls
//     that still use gRPC. So does WithDefaultCallOptions, so put no credentials there. Credentials,
//     dialers, resolvers, interceptors and stats handlers are refused, with an error that names the
//     option.
//   - gRPC's message sizes, keep-alive and retry settings apply only to the calls that use gRPC.
//   - Token is refused, and so is metadata with a token or a keyspace.
//   - SetEndpoints, Sync and AutoSyncInterval take effect within a second.
//
// # Keyspaces
//
//   - Choose a keyspace by its port, or by its host name if TLS reaches the member.
//   - [New] refuses endpoints whose host names stand for different keyspaces. If SetEndpoints is
//     given such endpoints, the calls that use gRPC fail, and the others keep the earlier endpoints.
//   - The calls of a keyspace with several shards are refused.
//   - A keyspace that is dropped and created again needs a new client.
//
// # Failures
//
// A write whose member fails is repeated until its context ends, also under WithRequireLeader, and
// applies at most once.
//
// Under WithRequireLeader, calls fail with ErrNoLeader at a member without a leader, which costs a
// serializable read one more round trip. A learner and an impaired member (see docs/format/wire.md)
// count as having no leader. Watches and renewals first look for another member, and end if they find
// none for about 3 s. They also end if no member is reachable.
//
// # Watches, leases and streams
//
//   - If the member refuses a watch, its Err is one of rpctypes or else a gRPC status, where etcd's
//     client has the plain text.
//   - WithFragment is always on.
//   - A watch that is not read is paused instead of buffered without limit, so a compaction can
//     overtake it.
//   - KeepAlive counts the time to live from when a renewal was sent, so its channel closes before
//     the lease can expire.
//   - GetStream behaves like [corestone.Client.Scan].
package etcdadapter

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"corestone.example/corestone"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// New returns a client whose KV, Watcher and Lease use the binary protocol. Its Cluster, Auth and
// Maintenance still use gRPC.
//
// Like clientv3.New, it waits for a member only to log in, and calls wait for the connection.
// It refuses Token, the DialOptions whose effect most calls would lose, and endpoints whose host
// names stand for different keyspaces.
func New(config clientv3.Config) (*clientv3.Client, error) {
	if config.Token != "" {
		return nil, errors.New("etcdadapter: Token applies only to gRPC; use Username and Password, or clientv3.New")
	}
	if err := checkDialOptions(config.DialOptions); err != nil {
		return nil, err
	}
	client, err := newEtcdClient(config)
	if err != nil {
		return nil, err
	}
	b := newBackend(client, config)
	client.Watcher.Close()
	client.Lease.Close()
	client.KV = clientv3.NewKVFromKVClient(kvService{b}, nil)
	client.Watcher = newWatcher(b)
	client.Lease = newLease(b, cmp.Or(config.DialTimeout, 4*time.Second)+time.Second)
	return client, nil
}

// call runs one of the corestone client's methods with gRPC's conventions for contexts and errors.
func call[Request, Response any](
	ctx context.Context, b *backend, method func(*corestone.Client, context.Context, Request) (Response, error), r Request,
) (response Response, err error) {
	if ctx, err = b.prepare(ctx); err != nil {
		return response, err
	}
	response, err = method(b.client, ctx, r)
	return response, toStatus(ctx, err)
}

// prepare waits for the first connection, and translates clientv3.WithRequireLeader.
func (b *backend) prepare(ctx context.Context) (context.Context, error) {
	select {
	case <-b.ready:
	case <-ctx.Done():
		return ctx, ctx.Err()
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	// Ignoring these would run the call in another keyspace, or as another user.
	for _, name := range []string{
		"corestone-keyspace", "grpc-metadata-corestone-keyspace", rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger,
	} {
		if md[name] != nil {
			return ctx, status.Errorf(codes.InvalidArgument, "etcdadapter: the metadata %s applies only to gRPC; use clientv3.New", name)
		}
	}
	if slices.Contains(md[rpctypes.MetadataRequireLeaderKey], rpctypes.MetadataHasLeader) {
		ctx = corestone.WithRequireLeader(ctx)
	}
	if b.isClosed() {
		return ctx, toStatus(ctx, corestone.ErrClosed)
	}
	return ctx, b.err
}

func toStatus(ctx context.Context, err error) error {
	switch refusal, isRefused := errors.AsType[*corestone.Error](err); {
	case err == nil:
		return nil
	case isRefused:
		return status.Error(codes.Code(refusal.Code), refusal.Message)
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, corestone.ErrClosed):
		return status.Error(codes.Canceled, "grpc: the client connection is closing")
	}
	return status.Error(codes.Unavailable, err.Error())
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// A scope ends the watches of a Watcher, or the renewals of a Lease, when that is closed.
type scope struct {
	ctx    context.Context
	cancel context.CancelFunc
}

func newScope(b *backend) scope {
	ctx, cancel := context.WithCancel(b.ctx)
	return scope{ctx, cancel}
}

func (s scope) enter(ctx context.Context) (_ context.Context, leave func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}
