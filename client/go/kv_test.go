package corestone

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

// withoutRevisions leaves what must not depend on the number of shards.
func withoutRevisions(kvs []KeyValue) (rows []string) {
	for _, kv := range kvs {
		rows = append(rows, fmt.Sprint(kv.Key, kv.Value, kv.Version))
	}
	return rows
}

func TestShardsRespondLikeOneStore(t *testing.T) {
	ctx, cluster, sharded := start(t, tc.Options{Shards: 5})
	plain, random := open(t, Config{Endpoints: cluster.Endpoints()}), rand.New(rand.NewPCG(1, 2))
	prefixes := []string{"a", "{x}", "{y}", "b{x}", "{}", "{", "}{z}"}
	key := func() string { return fmt.Sprint(prefixes[random.IntN(len(prefixes))], random.IntN(30)) }
	for round := range 200 {
		put := PutRequest{Key: key(), Value: []byte{byte(random.IntN(4))}}
		r := RangeRequest{Key: key(), Limit: random.Int64N(9), KeysOnly: random.IntN(3) == 0, CountOnly: random.IntN(9) == 0}
		r.End = []string{"", noEnd, key(), PrefixEnd(r.Key[:min(3, len(r.Key))])}[random.IntN(4)]
		r.Order, r.SortBy = SortOrder(1+random.IntN(2)), []SortTarget{SortByKey, SortByVersion, SortByValue}[random.IntN(3)]
		outcome := func(c *Client) []any {
			tc.Must(c.Put(ctx, put))(t)
			if round%50 == 49 {
				deleted := tc.Must(c.Delete(ctx, DeleteRequest{Key: r.Key, End: r.End, Previous: true}))(t)
				return []any{r, deleted.Deleted, withoutRevisions(deleted.Previous)}
			}
			read := tc.Must(c.Range(ctx, r))(t)
			return []any{r, read.Count, read.More, withoutRevisions(read.KVs)}
		}
		tc.Same(t, outcome(sharded), outcome(plain))
	}

	conn, deep := plain.home.current(), TxnRequest{}
	for range txnDepthMax {
		deep = TxnRequest{Then: []Op{deep}}
	}
	for _, err := range []error{
		tc.ErrorOf(sharded.Txn(ctx, TxnRequest{Then: []Op{RangeRequest{Key: "a", End: "b"}}})),
		tc.ErrorOf(sharded.Range(ctx, RangeRequest{Key: "a", End: "b", Revision: 1})),
		tc.ErrorOf(sharded.Range(ctx, RangeRequest{Key: "a", At: Cursor{1}})),
		tc.ErrorOf(sharded.Watch(ctx, WatchRequest{Key: "a", End: "b", StartRevision: 1})),
		tc.ErrorOf(plain.Put(ctx, PutRequest{})),
		tc.ErrorOf(plain.Put(ctx, PutRequest{Key: "a", Value: make([]byte, 3<<20)})),
		tc.ErrorOf(plain.Range(ctx, RangeRequest{Key: "a", Order: 9})),
		tc.ErrorOf(plain.Txn(ctx, TxnRequest{If: []Compare{{Key: "a", Field: 9}}})),
		tc.ErrorOf(plain.Txn(ctx, TxnRequest{Then: []Op{nil}})),
		tc.ErrorOf(plain.Txn(ctx, deep)),
		plain.DropKeyspace(ctx, "\xff"),
	} {
		tc.Same(t, refusalIn(err).Code, codeInvalidArgument)
	}
	// One caller's mistake must not fail the writes of the others.
	tc.Check(t, conn.active.Err())
}

func TestAWatchDeliversEachChangeOnce(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, cluster *tc.Cluster, c *Client) {
		everything := RangeRequest{Key: "k", End: "l", CountOnly: true}
		request := WatchRequest{Key: "k", End: "l", After: tc.Must(c.Range(ctx, everything))(t).Cursor}
		w, seen := tc.Must(c.Watch(ctx, request))(t), map[string]bool{}
		readUntil := func(count int) {
			for len(seen) < count {
				response := tc.Must(w.Next())(t)
				for _, event := range response.Events {
					tc.Same(t, []any{seen[event.KV.Key], c.ShardOf(event.KV.Key)}, []any{false, response.Shard})
					seen[event.KV.Key] = true
				}
			}
		}
		// The unread events exceed the window, also when the watch resumes.
		putMany(ctx, t, c, 40, PutRequest{Key: "k", Value: make([]byte, 300_000)})
		readUntil(1)
		cluster.Members[0].Kill()
		cluster.Members[0].Start()
		readUntil(40)
		cluster.AwaitVoters()
		// A request for progress is lost while its shard has not resumed.
		go func(w *Watch) {
			for sleep(w.ctx, 50*time.Millisecond) {
				w.RequestProgress()
			}
		}(w)
		tc.Same(t, tc.Must(w.Next())(t).Events, nil)
		w.Close()
		tc.Is(t, tc.ErrorOf(w.Next()), ErrClosed)

		putMany(ctx, t, c, 20, PutRequest{Key: "kk"})
		w = tc.Must(c.Watch(ctx, WatchRequest{Key: "k", End: "l", After: w.Cursor()}))(t)
		readUntil(60)
		tc.Same(t, w.Cursor(), tc.Must(c.Range(ctx, everything))(t).Cursor)
		tc.Must(c.Compact(ctx, CompactRequest{Before: w.Cursor()}))(t)
		tc.Is(t, tc.ErrorOf(tc.Must(c.Watch(ctx, request))(t).Next()), ErrCompacted)
	})
}

func TestTheEmptyPrefixIsOnlyForReadsAndAValueNeedsItsField(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		putMany(ctx, t, c, 5, PutRequest{})
		mentions(t, tc.ErrorOf(c.Delete(ctx, DeleteRequest{End: PrefixEnd("")})), "key is not provided")
		everything := RangeRequest{End: PrefixEnd("")}
		tc.Same(t, tc.Must(c.Range(ctx, everything))(t).Count, 5)
		for part, err := range c.Scan(ctx, everything) {
			tc.Same(t, tc.Must(part, err)(t).Count, 5)
		}
		tc.Same(t, tc.ErrorOf(c.Txn(ctx, TxnRequest{Then: []Op{everything}})) == nil, c.Shards() == 1)
		mentions(t, tc.ErrorOf(c.Txn(ctx, TxnRequest{If: []Compare{{Key: "k", Value: []byte("v")}}})), "FieldValue")
	})
}
