package corestone

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
)

func TestAPageIsCompleteIfOneShardHasMostOfIt(t *testing.T) {
	ctx, _, c := start(t, tc.Options{Shards: 8})
	putMany(ctx, t, c, 100, PutRequest{Key: "a"})
	putMany(ctx, t, c, 100, PutRequest{Key: "{t}"})
	for _, order := range []SortOrder{SortNone, SortDescend} {
		whole := tc.Must(c.Range(ctx, RangeRequest{Key: "a", End: noEnd, Order: order}))(t).KVs
		for _, limit := range []int64{80, 150, 199, 200, 201} {
			want := []any{whole[:min(limit, 200)], limit < 200}
			page := tc.Must(c.Range(ctx, RangeRequest{Key: "a", End: noEnd, Order: order, Limit: limit}))(t)
			tc.Same(t, []any{page.KVs, page.More}, want)
			tc.Same(t, page.Count, 200)
			if order == SortNone {
				level := tc.Must(c.List(ctx, ListRequest{Start: "a", Limit: limit}))(t)
				tc.Same(t, []any{level.KVs, level.More}, want)
			}
		}
	}
}

func TestAShardIsReadAgainOnlyIfThePageGoesPastIt(t *testing.T) {
	const shards = 10
	// rowsRead reads a page of 100. A shard has every step'th key from its first.
	rowsRead := func(keysOf func(shard int, limit int64) (first, step int)) int64 {
		var rows atomic.Int64
		tc.Must(RangeRequest{Limit: 100}.readParts(0, shards, func(shard int, limit int64) (RangeResponse, error) {
			first, step := keysOf(shard, limit)
			kvs := slices.Repeat([]KeyValue{{}}, int(limit))
			for i := range kvs {
				kvs[i].Key = fmt.Sprintf("%06d", first+i*step)
			}
			rows.Add(limit)
			return RangeResponse{KVs: kvs, More: true}, nil
		}))(t)
		return rows.Load()
	}
	tc.Same(t, rowsRead(func(shard int, _ int64) (int, int) { return shard, shards }), shards*36)
	// The first 100 rows seem to be in three shards, of which the third has enough.
	tc.Same(t, rowsRead(func(shard int, _ int64) (int, int) { return 1000 * shard, 1 }), shards*36+2*100)
	// Each shard has lost its first keys when it is read again.
	tc.Same(t, rowsRead(func(shard int, limit int64) (int, int) { return 1000 * (shard + int(limit)), 1 }), shards*136)
}
