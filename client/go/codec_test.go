package corestone

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

// vectors returns the recorded frames by name, followed by their file's suffix. If a file has several
// of one name, each earlier one also has its request's ID.
func vectors(t testing.TB) map[string][]byte {
	frames := map[string][]byte{}
	for _, suffix := range []string{"", "-coordination", "-failover", "-keyspaces", "-repeats", "-streams", "-versions"} {
		text := tc.Must(os.ReadFile(filepath.Join("../../api/testdata", "wire-v1"+suffix+".txt")))(t)
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			name := fields[0] + suffix
			if earlier := frames[name]; earlier != nil {
				frames[fmt.Sprint(name, "-", earlier[24])] = earlier
			}
			frames[name] = tc.Must(hex.DecodeString(fields[1]))(t)
		}
	}
	return frames
}

func TestEveryRecordedFrameIsReproduced(t *testing.T) {
	for _, frame := range vectors(t) {
		shard, id := binary.LittleEndian.Uint16(frame[22:]), binary.LittleEndian.Uint64(frame[24:])
		body, trailer := frame[32:], (*wire.Trailer)(nil)
		if frame[21] != 0 {
			body, trailer = body[:len(body)-32], (*wire.Trailer)(body[len(body)-32:])
		}
		tc.Same(t, wire.AppendFrame(nil, wire.Opcode(frame[20]), shard, id, body, trailer), frame)
	}
}

// The requests are made through the public API where it has them, and taken from the socket.
func TestRequestsMatchTheVectors(t *testing.T) {
	t.Parallel()
	frames, ctx := vectors(t), tc.Context(t)
	m := newFake(t, cluster{1, 1})
	c := m.connect()
	for name, send := range map[string]func(){
		"Range": func() {
			c.Range(ctx, RangeRequest{
				Key: "a", End: "b", Limit: 10, Revision: 3, Order: SortDescend, SortBy: SortByModRevision, Serializable: true,
				KeysOnly: true, MinModRevision: 1, MaxModRevision: 2, MinCreateRevision: 3, MaxCreateRevision: 4,
			})
		},
		"Put": func() {
			c.Put(ctx, PutRequest{Key: "key", Value: []byte("value"), Lease: 0x0102030405060708, Previous: true, IgnoreLease: true})
		},
		"DeleteRange": func() { c.Delete(ctx, DeleteRequest{Key: "key", End: "\x00", Previous: true}) },
		"Txn": func() {
			c.Txn(ctx, TxnRequest{
				If: []Compare{
					{Key: "guard", End: "h", Field: FieldModRevision, Is: Greater, Number: 7},
					{Key: "guard", End: "h", Field: FieldValue, Is: NotEqual, Value: []byte("old")},
				},
				Then: []Op{PutRequest{Key: "k", Value: []byte("v")}, TxnRequest{Then: []Op{RangeRequest{Key: "k"}}}},
				Else: []Op{DeleteRequest{Key: "k"}},
			})
		},
		"Compact":                func() { c.Compact(ctx, CompactRequest{Before: Cursor{99}, Physical: true}) },
		"LeaseGrant":             func() { c.Grant(ctx, time.Minute) },
		"LeaseRevoke":            func() { c.Revoke(ctx, 77) },
		"LeaseKeepAlive":         func() { c.renew(ctx, Lease{ID: 77}, time.Hour) },
		"LeaseTimeToLive":        func() { c.LeaseStatus(ctx, LeaseStatusRequest{ID: 77, Keys: true}) },
		"Leases":                 func() { c.Leases(ctx) },
		"KeyspaceList-keyspaces": func() { c.Keyspaces(ctx) },
		"KeyspaceDrop-keyspaces": func() { c.DropKeyspace(ctx, "a") },
		"History-failover":       func() { c.home.current().judge(ctx, 0, point{7, 8}) },
	} {
		go send()
		r := m.expect(wire.Opcode(frames[name][20]))
		tc.Same(t, r.body, frames[name][32:])
		r.refuse(errTooLarge)
	}

	create := createKeyspaceCall("a", KeyspaceOptions{Shards: 3, QuotaBytes: -1, RetainFor: time.Minute}).request
	create[19] = 1 // The flag "restored" is only for `corestone ctl`.
	streamed := (&stream{request: RangeRequest{Key: "a", End: "z"}, window: 10}).call(0)
	tc.Same(t, []byte{byte(streamed.opcode), byte(wire.RangeCredit)}, []byte{frames["RangeStream-streams"][20], frames["RangeCredit-streams"][20]})
	for name, body := range map[string][]byte{
		"RangeStream-streams":      streamed.request,
		"RangeCredit-streams":      wire.AppendInts(nil, 42),
		"Hello":                    wire.AppendHello(nil, 512<<10, wire.FeatureReconnect, "c"),
		"Hello-failover":           wire.AppendHello(nil, 512<<10, wire.FeatureFailover, ""),
		"WatchCreate":              WatchRequest{Key: "k", End: "l", ProgressNotify: true, Previous: true, NoDeletes: true}.appendBody(nil, 5, 65536),
		"KeyspaceSelect-keyspaces": selectCall(site{keyspace: "a", keyspaceID: 9}).request,
		"KeyspaceCreate-keyspaces": create,
	} {
		tc.Same(t, body, frames[name][32:])
	}
}

func untyped[T any](decode func(*decoder) T) func(*decoder) any {
	return func(d *decoder) any { return decode(d) }
}

var decoders = map[wire.Opcode]func(*decoder) any{
	wire.Hello.Reply():           untyped((*decoder).HelloReply),
	wire.Conditions.Reply():      func(d *decoder) any { return d.reports(make([]atomic.Uint64, 1)) },
	wire.Authenticate.Reply():    untyped((*decoder).proof),
	wire.History.Reply():         untyped((*decoder).evidence),
	wire.Range.Reply():           untyped((*decoder).rangeResponse),
	wire.RangeStream.Reply():     untyped((*decoder).rangeResponse),
	wire.RangeChunk:              untyped((*decoder).rangeResponse),
	wire.Put.Reply():             untyped((*decoder).putResponse),
	wire.DeleteRange.Reply():     untyped((*decoder).deleteResponse),
	wire.Txn.Reply():             untyped((*decoder).txnResponse),
	wire.ExtendedTxn.Reply():     func(d *decoder) any { return d.extendedResponse(recordedTxn, 0, time.Time{}) },
	wire.List.Reply():            untyped((*decoder).rangeResponse),
	wire.Fence.Reply():           untyped((*decoder).stepResponse),
	wire.LeaseGrant.Reply():      untyped((*decoder).lease),
	wire.LeaseKeepAlive.Reply():  untyped((*decoder).lease),
	wire.LeaseTimeToLive.Reply(): untyped((*decoder).leaseStatus),
	wire.Leases.Reply():          untyped((*decoder).leases),
	wire.Versions.Reply():        untyped((*decoder).clusterVersionMax),
	wire.MemberList.Reply():      untyped((*decoder).memberURLs),
	wire.KeyspaceSelect.Reply():  untyped((*decoder).shardMap),
	wire.KeyspaceLeader.Reply():  untyped((*decoder).leader),
	wire.KeyspaceCreate.Reply():  untyped((*decoder).keyspaces),
	wire.KeyspaceList.Reply():    untyped((*decoder).keyspaces),
	wire.WatchEvents:             untyped((*decoder).watchEvents),
	wire.WatchCanceled:           func(d *decoder) any { return d.watchCanceled(0) },
	wire.Error:                   untyped((*decoder).refusal),
	wire.Reconnect:               untyped((*decoder).Text),
	wire.GoAway:                  untyped((*decoder).goAway),
}

func decodeAny(opcode wire.Opcode, body []byte) (any, error) {
	d, decode := &decoder{Decoder: wire.NewDecoder(body)}, decoders[opcode]
	if decode == nil {
		decode = untyped((*decoder).header)
	}
	return decode(d), d.Finish()
}

func TestResponsesMatchTheVectors(t *testing.T) {
	frames, h, inner := vectors(t), Header{Revision: 8, Term: 2}, Header{Revision: 8}
	kv := KeyValue{Key: "key", Value: []byte("value"), CreateRevision: 2, ModRevision: 3, Version: 2, Lease: 77}
	kvs, lease := []KeyValue{kv}, Lease{Header: h, ID: 77, TTL: time.Minute}
	for name, want := range map[string]any{
		"HelloReply":          wire.HelloReply{Features: 1, ClusterID: 1, MemberID: 2, FrameSizeMax: 2 << 20, InFlightMax: 4096},
		"HelloReply-failover": wire.HelloReply{Features: 8, Identity: 9, FrameSizeMax: 2 << 20, InFlightMax: 4096},
		"RangeReply":          RangeResponse{Header: h, KVs: kvs, Count: 2, More: true},
		"PutReply":            PutResponse{h, &kv},
		"DeleteRangeReply":    DeleteResponse{h, 1, kvs},
		"TxnReply": TxnResponse{h, true, []OpResponse{
			{Range: &RangeResponse{Header: inner, KVs: kvs, Count: 2, More: true}}, {Put: &PutResponse{inner, &kv}},
			{Delete: &DeleteResponse{inner, 1, kvs}}, {Txn: &TxnResponse{Succeeded: true}},
		}},
		"CompactReply": h, "WatchCreated": h, "WatchProgressed": h, "LeaseRevokeReply": h, "VersionsReply-versions": uint64(2),
		"LeaseGrantReply": lease, "LeaseKeepAliveReply": lease, "KeyspaceDropReply-keyspaces": h,

		"RangeChunk-streams":       RangeResponse{Header: Header{Revision: 7, Term: 3}, KVs: []KeyValue{{Key: "a", Value: []byte("v")}}, More: true},
		"RangeStreamReply-streams": RangeResponse{Header: Header{Revision: 7, Term: 3}, KVs: []KeyValue{{Key: "b", Value: []byte("v")}}, Count: 2},

		"WatchEvents":                   WatchResponse{h, 0, []Event{{true, KeyValue{Key: "k", ModRevision: 9}, &kv}}},
		"WatchCanceled":                 &CompactedError{Revision: 4, Reason: "why"},
		"LeaseTimeToLiveReply":          LeaseStatus{h, 77, time.Minute, 50 * time.Second, []string{"key", "k2"}},
		"LeasesReply":                   LeasesResponse{h, []LeaseID{77, 78}},
		"Error":                         ErrNoLeader,
		"Reconnect":                     "127.0.0.1:2378",
		"GoAway":                        uint64(14),
		"ConditionsReply-repeats":       []byte{noLeader},
		"HistoryReply-failover":         evidence{point{7, 4}, 5, 6, notContained},
		"KeyspaceSelectReply-keyspaces": shardMap{9, []uint16{1, 0, 1}},
		"KeyspaceLeaderReply-keyspaces": leader{2, 31},
		"KeyspaceCreateReply-keyspaces": []Keyspace{{"a", 9, KeyspaceOptions{3, -1, time.Minute, 0}}},
		"KeyspaceListReply-keyspaces": []Keyspace{
			{"default", 1, KeyspaceOptions{1, 0, 0, 0}}, {"a", 9, KeyspaceOptions{1, 0, 0, -1}}, {"b", 12, KeyspaceOptions{1, 0, 0, 100}},
		},
	} {
		m := tc.Must(wire.NewReader(bufio.NewReader(bytes.NewReader(frames[name]))).Next())(t)
		tc.Same(t, tc.Must(decodeAny(m.Opcode, m.Body))(t), want)
	}
}

func FuzzDecoder(f *testing.F) {
	for _, frame := range vectors(f) {
		f.Add(frame[20], frame[32:])
	}
	f.Fuzz(func(t *testing.T, opcode byte, body []byte) {
		scratch := bytes.Clone(body)
		first, err := decodeAny(wire.Opcode(opcode), scratch)
		if err != nil {
			tc.Is(t, err, wire.ErrMalformed)
			return
		}
		// The result must not change when its buffer is used again.
		clear(scratch)
		tc.Same(t, first, tc.Must(decodeAny(wire.Opcode(opcode), body))(t))
	})
}
