package responses

import (
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// response returns one with a header, and an event for each revision.
func response(header int64, revisions ...int64) *clientv3.WatchResponse {
	r := &clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: header}}
	for _, revision := range revisions {
		r.Events = append(r.Events, &clientv3.Event{Kv: &mvccpb.KeyValue{ModRevision: revision}})
	}
	return r
}

func created(r *clientv3.WatchResponse) *clientv3.WatchResponse {
	r.Created = true
	return r
}

func canceled(r *clientv3.WatchResponse, compactRevision int64) *clientv3.WatchResponse {
	r.Canceled, r.CompactRevision = true, compactRevision
	return r
}

func TestAKindNamesAllThatAResponseHolds(t *testing.T) {
	for kind, r := range map[string]*clientv3.WatchResponse{
		"created":                created(response(5)),
		"events":                 response(5, 4, 5),
		"canceled":               canceled(response(5), 0),
		"canceled and compacted": canceled(response(5), 3),
		"created and events":     created(response(5, 5)),
	} {
		tc.Same(t, KindOf(r, false), kind)
		tc.Same(t, KindOf(r, true), kind)
	}
}

func TestAnEmptyResponseIsProgressOnlyIfTheWatchHasAsked(t *testing.T) {
	tc.Same(t, KindOf(response(5), true), "progress")
	tc.Same(t, KindOf(response(5), false), Unasked)
	// etcd's client does not call this one a progress notice, but it has no first event either.
	tc.Same(t, KindOf(response(0), false), Unasked)
}
