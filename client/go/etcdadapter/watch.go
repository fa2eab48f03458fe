package etcdadapter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"corestone.example/corestone"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

type watcher struct {
	b     *backend
	scope scope
	// watches maps each *corestone.Watch to the result of groupOf.
	watches sync.Map
}

func newWatcher(b *backend) *watcher { return &watcher{b: b, scope: newScope(b)} }

// groupOf names the watches that one RequestProgress reaches: as in etcd, those with the same metadata.
func groupOf(ctx context.Context) string {
	md, _ := metadata.FromOutgoingContext(ctx)
	return fmt.Sprint(map[string][]string(md))
}

// Watch returns once the watch exists, so that it sees every later write.
func (w *watcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	op := clientv3.OpWatch(key, options...)
	responses := make(chan clientv3.WatchResponse, 1)
	ctx, leave := w.scope.enter(ctx)
	watch, err := call(ctx, w.b, (*corestone.Client).Watch, corestone.WatchRequest{
		// etcd reads an empty key as the lowest one.
		Key: cmp.Or(string(op.KeyBytes()), "\x00"), End: string(op.RangeBytes()), StartRevision: op.Rev(),
		Previous: op.IsPrevKV(), ProgressNotify: op.IsProgressNotify(), NoPuts: op.IsFilterPut(), NoDeletes: op.IsFilterDelete(),
	})
	if err == nil {
		w.watches.Store(watch, groupOf(ctx))
		if op.IsCreatedNotify() {
			responses <- clientv3.WatchResponse{Header: header(watch.Header()), Created: true}
		}
	}
	send := func(response clientv3.WatchResponse) {
		select {
		case responses <- response:
		case <-ctx.Done():
		}
	}
	go func() {
		defer close(responses)
		defer leave()
		defer w.watches.Delete(watch)
		for err == nil && ctx.Err() == nil {
			var next corestone.WatchResponse
			if next, err = watch.Next(); err == nil {
				send(clientv3.WatchResponse{Header: header(next.Header), Events: each(next.Events, event)})
			}
		}
		if ctx.Err() == nil && w.scope.ctx.Err() == nil {
			send(lastResponse(err))
		}
	}()
	return responses
}

// lastResponse relies on WatchResponse.Err, which turns the reason into one of etcd's errors.
func lastResponse(err error) clientv3.WatchResponse {
	response := clientv3.WatchResponse{Header: &pb.ResponseHeader{}, Canceled: true}
	if compacted, ok := errors.AsType[*corestone.CompactedError](err); ok {
		response.CompactRevision, response.CancelReason = compacted.Revision, compacted.Reason
	} else {
		response.CancelReason = status.Convert(err).Message()
	}
	return response
}

func (w *watcher) RequestProgress(ctx context.Context) error {
	wanted := groupOf(ctx)
	for watch, group := range w.watches.Range {
		if group == wanted {
			watch.(*corestone.Watch).RequestProgress()
		}
	}
	return cmp.Or(ctx.Err(), w.scope.ctx.Err())
}

func (w *watcher) Close() error {
	w.scope.cancel()
	return nil
}
