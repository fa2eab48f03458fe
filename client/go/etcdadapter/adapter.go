// Package etcdadapter runs a program that was written for etcd's client over corestone's binary
// protocol. Replace clientv3.New with [New]. The differences are listed in docs/reference/go-client.md.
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
