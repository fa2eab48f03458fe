package etcdadapter

import (
	"context"
	"io"
	"iter"
	"sync"

	"corestone.example/corestone"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A kvService stands below etcd's own KV, which turns options into requests and statuses into errors.
type kvService struct{ b *backend }

func (s kvService) Range(ctx context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	response, err := call(ctx, s.b, (*corestone.Client).Range, rangeRequest(r))
	return rangeResponse(&response), err
}

func (s kvService) Put(ctx context.Context, r *pb.PutRequest, _ ...grpc.CallOption) (*pb.PutResponse, error) {
	response, err := call(ctx, s.b, (*corestone.Client).Put, putRequest(r))
	return putResponse(&response), err
}

func (s kvService) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest, _ ...grpc.CallOption) (*pb.DeleteRangeResponse, error) {
	response, err := call(ctx, s.b, (*corestone.Client).Delete, deleteRequest(r))
	return deleteResponse(&response), err
}

func (s kvService) Txn(ctx context.Context, r *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	response, err := call(ctx, s.b, (*corestone.Client).Txn, txnRequest(r))
	return txnResponse(&response), err
}

func (s kvService) Compact(ctx context.Context, r *pb.CompactionRequest, _ ...grpc.CallOption) (*pb.CompactionResponse, error) {
	request := corestone.CompactRequest{Before: corestone.Cursor{r.Revision}, Physical: r.Physical}
	h, err := call(ctx, s.b, (*corestone.Client).Compact, request)
	return &pb.CompactionResponse{Header: header(h)}, err
}

func (s kvService) RangeStream(
	ctx context.Context, r *pb.RangeRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[pb.RangeStreamResponse], error) {
	ctx, err := s.b.prepare(ctx)
	if err != nil {
		return nil, err
	}
	stream := &rangeStream{ctx: ctx, request: r}
	// etcd's client calls Recv until that fails, on a goroutine of its own.
	stream.start = sync.OnceFunc(func() { stream.next, stream.stop = iter.Pull2(s.b.client.Scan(ctx, rangeRequest(r))) })
	return stream, nil
}

// A rangeStream has only the method that etcd's client calls.
type rangeStream struct {
	grpc.ClientStream
	ctx         context.Context
	request     *pb.RangeRequest
	start, stop func()
	next        func() (corestone.RangeResponse, error, bool)
}

func (s *rangeStream) Recv() (*pb.RangeStreamResponse, error) {
	if r := s.request; r.SortOrder == pb.RangeRequest_DESCEND || r.SortOrder == pb.RangeRequest_ASCEND && r.SortTarget != pb.RangeRequest_KEY {
		return nil, status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	} else if r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0 {
		return nil, status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
	}
	s.start()
	part, err, ok := s.next()
	if !ok {
		return nil, io.EOF
	}
	if err != nil {
		s.stop()
		return nil, toStatus(s.ctx, err)
	}
	response := rangeResponse(&part)
	if isLast := part.Revision != 0; !isLast {
		response.Header = nil
	}
	return &pb.RangeStreamResponse{RangeResponse: response}, nil
}
