// Package etcdadapter runs a program that was written for etcd's client over corestone's binary
// protocol. Replace clientv3.New with [New]. The differences are listed in docs/go-client.md.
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
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// New returns a client whose KV, Watcher and Lease use the binary protocol. Its Cluster, Auth and
// Maintenance still use gRPC.
//
// With a DialTimeout, New fails unless it connects in that time. Without one, calls wait for the
// connection. Token and DialOptions are refused, because they would not apply to most calls.
func New(config clientv3.Config) (*clientv3.Client, error) {
	if config.Token != "" || len(config.DialOptions) > 0 {
		return nil, errors.New("etcdadapter: Token and DialOptions apply only to gRPC; remove them, or use clientv3.New")
	}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}
	b := &backend{etcd: client, ready: make(chan struct{})}
	go b.run(config)
	if config.DialTimeout > 0 {
		if <-b.ready; b.err != nil {
			client.Close()
			return nil, clientv3.ContextError(context.Background(), b.err)
		}
	}
	client.Watcher.Close()
	client.Lease.Close()
	client.KV = clientv3.NewKVFromKVClient(kvService{b}, nil)
	client.Watcher = newWatcher(b)
	client.Lease = newLease(b, cmp.Or(config.DialTimeout, 4*time.Second)+time.Second)
	return client, nil
}

// A backend is the corestone client behind an etcd client, and ends with it.
type backend struct {
	etcd *clientv3.Client
	// One of client and err is set once ready is closed.
	ready  chan struct{}
	client *corestone.Client
	err    error
}

func (b *backend) run(config clientv3.Config) {
	b.client, b.err = b.connect(config)
	if close(b.ready); b.err != nil {
		return
	}
	defer b.client.Close()
	// etcd's client has no hook for SetEndpoints, Sync and AutoSyncInterval.
	for known := []string(nil); sleep(b.etcd.Ctx(), time.Second); {
		if endpoints := b.etcd.Endpoints(); !slices.Equal(endpoints, known) {
			known = endpoints
			if err := b.client.SetEndpoints(endpoints...); err != nil {
				b.etcd.GetLogger().Warn("keeping the earlier endpoints", zap.Error(err))
			}
		}
	}
}

func (b *backend) connect(config clientv3.Config) (*corestone.Client, error) {
	ctx := b.etcd.Ctx()
	if config.DialTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, config.DialTimeout)
		defer cancel()
	}
	own := corestone.Config{TLS: config.TLS}
	// etcd's client ignores a name without a password.
	if config.Password != "" {
		own.Username, own.Password = config.Username, config.Password
	}
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		own.Endpoints = b.etcd.Endpoints()
		client, err := corestone.Connect(ctx, own)
		if err == nil && client.Shards() > 1 {
			client.Close()
			return nil, status.Error(codes.FailedPrecondition,
				"etcdadapter: the keyspace has several shards, each with its own revisions; use corestone.Connect")
		}
		// A missing keyspace may still be created.
		if refusal, ok := errors.AsType[*corestone.Error](err); err == nil || ok && codes.Code(refusal.Code) != codes.NotFound {
			return client, toStatus(ctx, err)
		}
		b.etcd.GetLogger().Warn("cannot connect with corestone's binary protocol; retrying", zap.Error(err))
		if !sleep(ctx, pause) {
			return nil, errors.Join(ctx.Err(), err)
		}
	}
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
	for _, name := range []string{"corestone-keyspace", rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if md[name] != nil {
			return ctx, status.Errorf(codes.InvalidArgument, "etcdadapter: the metadata %s applies only to gRPC; use clientv3.New", name)
		}
	}
	if slices.Contains(md[rpctypes.MetadataRequireLeaderKey], rpctypes.MetadataHasLeader) {
		ctx = corestone.WithRequireLeader(ctx)
	}
	if b.etcd.Ctx().Err() != nil {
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
	ctx, cancel := context.WithCancel(b.etcd.Ctx())
	return scope{ctx, cancel}
}

func (s scope) enter(ctx context.Context) (_ context.Context, leave func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}
