package etcdadapter

import (
	"context"
	"slices"
	"sync/atomic"

	"corestone.example/corestone/internal/hosts"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// newEtcdClient returns a client whose gRPC calls fail while its endpoints stand for different keyspaces.
// Each call would otherwise reach any of them.
func newEtcdClient(config clientv3.Config) (*clientv3.Client, error) {
	var created atomic.Pointer[clientv3.Client]
	check := func() error {
		endpoints := config.Endpoints
		// etcd's client has no hook for SetEndpoints.
		if client := created.Load(); client != nil {
			endpoints = client.Endpoints()
		}
		if err := hosts.Check(endpoints...); err != nil {
			return status.Errorf(codes.InvalidArgument, "etcdadapter: %v", err)
		}
		return nil
	}
	if err := check(); err != nil {
		return nil, err
	}
	unary := func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, options ...grpc.CallOption,
	) error {
		if err := check(); err != nil {
			return err
		}
		return next(ctx, method, request, reply, conn, options...)
	}
	stream := func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if err := check(); err != nil {
			return nil, err
		}
		return next(ctx, desc, conn, method, options...)
	}
	config.DialOptions = append(slices.Clip(config.DialOptions), grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream))
	client, err := clientv3.New(config)
	created.Store(client)
	return client, err
}
