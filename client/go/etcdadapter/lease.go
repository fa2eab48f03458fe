package etcdadapter

import (
	"context"
	"errors"
	"math"
	"time"

	"corestone.example/corestone"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// A lease renews by corestone's rules, and leaves the single requests to etcd's own Lease.
type lease struct {
	clientv3.Lease
	b     *backend
	scope scope
	// firstTimeout bounds the first renewal, before which the time to live is unknown.
	firstTimeout time.Duration
}

func newLease(b *backend, firstTimeout time.Duration) *lease {
	return &lease{clientv3.NewLeaseFromLeaseClient(leaseService{b: b}, nil, firstTimeout), b, newScope(b), firstTimeout}
}

// KeepAlive closes its channel before the lease can expire, once the first renewal has succeeded.
func (l *lease) KeepAlive(ctx context.Context, id clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	responses := make(chan *clientv3.LeaseKeepAliveResponse, clientv3.LeaseResponseChSize)
	if err := l.scope.ctx.Err(); err != nil {
		close(responses)
		return responses, clientv3.ErrKeepAliveHalted{Reason: err}
	}
	report := func(renewed corestone.Lease) {
		select {
		case responses <- renewal(renewed):
		default:
		}
	}
	ctx, leave := l.scope.enter(ctx)
	go func() {
		defer close(responses)
		defer leave()
		first, err := l.renewFirst(ctx, id)
		if err != nil {
			return
		}
		report(first)
		if ctx, err := l.b.prepare(ctx); err == nil {
			l.b.client.KeepAlive(ctx, first, report)
		}
	}()
	return responses, nil
}

func (l *lease) renewFirst(ctx context.Context, id clientv3.LeaseID) (corestone.Lease, error) {
	ctx, cancel := context.WithTimeout(ctx, l.firstTimeout)
	defer cancel()
	for {
		renewed, err := l.renew(ctx, id)
		isFinal := err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) || errors.Is(err, rpctypes.ErrNoLeader)
		if isFinal || !sleep(ctx, 500*time.Millisecond) {
			return renewed, err
		}
	}
}

func (l *lease) renew(ctx context.Context, id clientv3.LeaseID) (corestone.Lease, error) {
	renewed, err := call(ctx, l.b, (*corestone.Client).Renew, corestone.LeaseID(id))
	renewed.ID = corestone.LeaseID(id)
	return renewed, clientv3.ContextError(ctx, err)
}

func (l *lease) KeepAliveOnce(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	renewed, err := l.renew(ctx, id)
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil, err
	}
	return renewal(renewed), err
}

func (l *lease) Close() error {
	l.scope.cancel()
	return l.Lease.Close()
}

func renewal(l corestone.Lease) *clientv3.LeaseKeepAliveResponse {
	return &clientv3.LeaseKeepAliveResponse{ResponseHeader: header(l.Header), ID: clientv3.LeaseID(l.ID), TTL: seconds(l.TTL)}
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

// A leaseService lacks the stream of renewals, which only the replaced methods would open.
type leaseService struct {
	pb.LeaseClient
	b *backend
}

func (s leaseService) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest, _ ...grpc.CallOption) (*pb.LeaseGrantResponse, error) {
	ttl := time.Duration(max(0, min(r.TTL, seconds(math.MaxInt64)))) * time.Second
	granted, err := call(ctx, s.b, (*corestone.Client).Grant, ttl)
	return &pb.LeaseGrantResponse{Header: header(granted.Header), ID: int64(granted.ID), TTL: seconds(granted.TTL)}, err
}

func (s leaseService) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest, _ ...grpc.CallOption) (*pb.LeaseRevokeResponse, error) {
	h, err := call(ctx, s.b, (*corestone.Client).Revoke, corestone.LeaseID(r.ID))
	return &pb.LeaseRevokeResponse{Header: header(h)}, err
}

func (s leaseService) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest, _ ...grpc.CallOption,
) (*pb.LeaseTimeToLiveResponse, error) {
	l, err := call(ctx, s.b, (*corestone.Client).LeaseStatus, corestone.LeaseStatusRequest{ID: corestone.LeaseID(r.ID), Keys: r.Keys})
	return &pb.LeaseTimeToLiveResponse{
		Header: header(l.Header), ID: r.ID, TTL: seconds(l.Remaining), GrantedTTL: seconds(l.TTL),
		Keys: each(l.Keys, func(key string) []byte { return []byte(key) }),
	}, err
}

func (s leaseService) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest, _ ...grpc.CallOption) (*pb.LeaseLeasesResponse, error) {
	ctx, err := s.b.prepare(ctx)
	if err != nil {
		return nil, err
	}
	list, err := s.b.client.Leases(ctx)
	leases := each(list.IDs, func(id corestone.LeaseID) *pb.LeaseStatus { return &pb.LeaseStatus{ID: int64(id)} })
	return &pb.LeaseLeasesResponse{Header: header(list.Header), Leases: leases}, toStatus(ctx, err)
}
