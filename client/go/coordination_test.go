package corestone

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func TestComputedPutsListingsAndFences(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		t.Run("add", func(t *testing.T) { testAdd(ctx, t, c) })
		t.Run("append", func(t *testing.T) { testAppend(ctx, t, c) })
		t.Run("ttl", func(t *testing.T) { testPutWithTTL(ctx, t, c) })
		t.Run("txn", func(t *testing.T) { testExtendedTxn(ctx, t, c) })
		t.Run("list", func(t *testing.T) { testList(ctx, t, c) })
		t.Run("fenced", func(t *testing.T) { testFencedCalls(ctx, t, c) })
	})
}

func testAdd(ctx context.Context, t *testing.T, c *Client) {
	added := tc.Must(c.Add(ctx, AddRequest{Key: "n", Delta: -2}))(t)
	kv := tc.Must(c.Get(ctx, "n"))(t)
	tc.Same(t, []any{added.Sum, added.Revision, string(kv.Value)}, []any{int64(-2), kv.ModRevision, "-2"})
	tc.Same(t, tc.Must(c.Add(ctx, AddRequest{Key: "n", Delta: 5, Bounds: &Bounds{Max: 3}}))(t).Sum, 3)
	tc.Same(t, tc.ErrorOf(c.Add(ctx, AddRequest{Key: "n", Delta: 1, Bounds: &Bounds{Max: 3}})), ErrOutOfBounds)
	tc.Same(t, tc.ErrorOf(c.Add(ctx, AddRequest{Key: "n", Delta: math.MaxInt64})), ErrOverflow)
	mentions(t, tc.ErrorOf(c.Add(ctx, AddRequest{Key: "n", Bounds: &Bounds{Min: 1}})), "lower bound")
	mentions(t, tc.ErrorOf(c.Add(ctx, AddRequest{})), "key is not provided")
	tc.Must(c.Put(ctx, PutRequest{Key: "n", Value: []byte("three")}))(t)
	tc.Same(t, tc.ErrorOf(c.Add(ctx, AddRequest{Key: "n"})), ErrNotANumber)
}

func testAppend(ctx context.Context, t *testing.T, c *Client) {
	lease := tc.Must(c.Grant(ctx, time.Hour))(t).ID
	first := tc.Must(c.Append(ctx, AppendRequest{Prefix: "{q}/"}))(t)
	second := tc.Must(c.Append(ctx, AppendRequest{Prefix: "{q}/", Value: []byte("v"), Lease: lease}))(t)
	tc.Same(t, strings.HasPrefix(first.Key, "{q}/") && first.Key < second.Key, true)
	tc.Same(t, tc.Must(c.Get(ctx, second.Key))(t), KeyValue{second.Key, []byte("v"), second.Revision, second.Revision, 1, lease})
	if _, err := c.Append(ctx, AppendRequest{Prefix: "q/"}); c.shards > 1 {
		mentions(t, err, "needs a tag")
	} else {
		tc.Check(t, err)
	}
	last := PutRequest{Key: fmt.Sprintf("{q}/%019d-99999", tc.Must(c.Put(ctx, PutRequest{Key: "{q}"}))(t).Revision+1)}
	tc.Same(t, tc.ErrorOf(c.Txn(ctx, TxnRequest{Then: []Op{last, AppendRequest{Prefix: "{q}/"}}})), ErrSuffixesTaken)
}

func testPutWithTTL(ctx context.Context, t *testing.T, c *Client) {
	request, before := PutWithTTLRequest{Key: "t", Value: []byte("v"), TTL: time.Hour}, len(tc.Must(c.Leases(ctx))(t).IDs)
	lease := tc.Must(c.PutWithTTL(ctx, request))(t)
	tc.Same(t, tc.Must(c.Get(ctx, "t"))(t), KeyValue{"t", []byte("v"), lease.Revision, lease.Revision, 1, lease.ID})
	_, created, err := c.PutWithTTLIfAbsent(ctx, request)
	tc.Same(t, []any{created, err, len(tc.Must(c.Leases(ctx))(t).IDs)}, []any{false, nil, before + 1})

	status := tc.Must(c.LeaseStatus(ctx, LeaseStatusRequest{ID: lease.ID, Keys: true}))(t)
	tc.Same(t, []any{lease.TTL, status.TTL, status.Keys}, []any{time.Hour, time.Hour, []string{"t"}})
	tc.Same(t, tc.Must(c.Renew(ctx, lease.ID))(t).TTL, time.Hour)
	lease.Deadline = time.Now().Add(time.Minute)
	once, cancel := context.WithCancel(ctx)
	tc.Is(t, c.KeepAlive(once, lease, func(Lease) { cancel() }), context.Canceled)
	tc.Must(c.Revoke(ctx, lease.ID))(t)
	tc.Is(t, c.KeepAlive(ctx, lease, nil), ErrExpired)

	lease, created, err = c.PutWithTTLIfAbsent(ctx, request)
	tc.Same(t, []any{created, err, lease.ID}, []any{true, nil, tc.Must(c.Get(ctx, "t"))(t).Lease})
}

func testExtendedTxn(ctx context.Context, t *testing.T, c *Client) {
	tc.Must(c.Put(ctx, PutRequest{Key: "{x}old"}))(t)
	permit := AddRequest{Key: "{x}n", Delta: 1, Bounds: &Bounds{Max: 2}}
	txn := TxnRequest{
		If: []Compare{{Key: "{x}old", Is: Greater}},
		Then: []Op{
			DeleteRequest{Key: "{x}old"}, permit, AppendRequest{Prefix: "{x}/"},
			PutRequest{Key: "{x}new"}, PutWithTTLRequest{Key: "{x}t", TTL: time.Hour},
		},
		Else: []Op{PutRequest{Key: "{x}else"}, permit, RangeRequest{Key: "{x}n"}},
	}
	then := tc.Must(c.Txn(ctx, txn))(t)
	r := then.Responses
	tc.Same(t, []int64{r[0].Delete.Deleted, r[1].Add.Sum, r[3].Put.Revision}, []int64{1, 1, then.Revision})
	tc.Same(t, tc.Must(c.Get(ctx, r[2].Append.Key))(t).ModRevision, then.Revision)
	tc.Same(t, tc.Must(c.Get(ctx, "{x}t"))(t).Lease, r[4].PutWithTTL.ID)
	r = tc.Must(c.Txn(ctx, txn))(t).Responses
	tc.Same(t, []any{r[1].Add.Sum, string(r[2].Range.first().Value)}, []any{int64(2), "2"})
	tc.Is(t, tc.ErrorOf(c.Txn(ctx, txn)), ErrOutOfBounds)
	tc.Same(t, tc.Must(c.Get(ctx, "{x}else"))(t).Version, 1)
	mentions(t, tc.ErrorOf(c.Txn(ctx, TxnRequest{Then: []Op{txn}})), "nested")
}

func testList(ctx context.Context, t *testing.T, c *Client) {
	for _, prefix := range []string{"d/a/", "d/c/deep/", "d/e/", "{d}/x::"} {
		putMany(ctx, t, c, 8, PutRequest{Key: prefix})
	}
	putMany(ctx, t, c, 2, PutRequest{Key: "d/b", Value: []byte("v")})
	names := func(page ListResponse) []string {
		all := page.Folders
		for _, kv := range page.KVs {
			all = append(all, kv.Key)
		}
		return slices.Sorted(slices.Values(all))
	}
	whole, want := tc.Must(c.List(ctx, ListRequest{Prefix: "d/"}))(t), []string{"d/a/", "d/b0000", "d/b0001", "d/c/", "d/e/"}
	tc.Same(t, []any{names(whole), len(whole.Folders), string(whole.KVs[0].Value), whole.More}, []any{want, 3, "v", false})

	tc.Must(c.Put(ctx, PutRequest{Key: "d/d/later"}))(t)
	for limit := 1; limit <= len(want); limit++ {
		request, left := ListRequest{Prefix: "d/", Limit: int64(limit), At: whole.Cursor}, len(want)
		for part := range slices.Chunk(want, limit) {
			page := tc.Must(c.List(ctx, request))(t)
			left -= len(part)
			tc.Same(t, []any{names(page), page.More, page.Cursor}, []any{part, left > 0, whole.Cursor})
			request.Start = page.Next
		}
	}
	narrow := tc.Must(c.List(ctx, ListRequest{Prefix: "d/", Start: "d/b0001", End: "d/e", KeysOnly: true, Serializable: true}))(t)
	tc.Same(t, []any{names(narrow), len(narrow.KVs[0].Value)}, []any{[]string{"d/b0001", "d/c/", "d/d/"}, 0})
	tc.Same(t, names(tc.Must(c.List(ctx, ListRequest{Prefix: "d/", Start: "z"}))(t)), nil)
	tc.Same(t, slices.Contains(tc.Must(c.List(ctx, ListRequest{}))(t).Folders, "d/"), true)

	// A prefix with a tag is in one shard, so it can be read at a revision.
	revision := tc.Must(c.Put(ctx, PutRequest{Key: "{d}/y"}))(t).Revision - 1
	tc.Same(t, names(tc.Must(c.List(ctx, ListRequest{Prefix: "{d}/", Delimiter: "::", Revision: revision}))(t)), []string{"{d}/x::"})
	tc.Same(t, tc.ErrorOf(c.List(ctx, ListRequest{Prefix: "d/", Revision: revision})) != nil, c.shards > 1)
	mentions(t, tc.ErrorOf(c.List(ctx, ListRequest{Delimiter: strings.Repeat("/", 17)})), "at most 16 bytes")
}

func lockFor(ctx context.Context, t *testing.T, c *Client, name string) *Lock {
	t.Helper()
	return tc.Must(tc.Must(c.NewSessionFor(ctx, name, time.Hour))(t).Lock(ctx, name))(t)
}

func testFencedCalls(ctx context.Context, t *testing.T, c *Client) {
	f := c.Fenced(lockFor(ctx, t, c, "leader"))
	put := tc.Must(f.Put(ctx, PutRequest{Key: "{f}/k"}))(t)
	kv := tc.Must(f.Get(ctx, "{f}/k"))(t)
	tc.Same(t, kv.ModRevision, put.Revision)
	tc.Same(t, tc.Must(f.Range(ctx, RangeRequest{Key: "{f", End: "{g"}))(t).KVs, []KeyValue{kv})
	tc.Same(t, tc.Must(f.List(ctx, ListRequest{Prefix: "{f}/"}))(t).KVs, []KeyValue{kv})

	// The range has raised the fence in every shard, and the next write raises a removed one again.
	tc.Same(t, tc.Must(c.RemoveFences(ctx, "other"))(t), 0)
	tc.Same(t, tc.Must(c.RemoveFences(ctx, ""))(t), int64(c.shards))
	tc.Same(t, tc.Must(f.Put(ctx, PutRequest{Key: "{f}/k", Previous: true}))(t).Previous, &kv)
	tc.Same(t, tc.Must(f.Txn(ctx, TxnRequest{Then: []Op{AddRequest{Key: "{f}/n", Delta: 1}}}))(t).Responses[0].Add.Sum, 1)
	tc.Same(t, tc.Must(f.Delete(ctx, DeleteRequest{Key: "{f}/", End: PrefixEnd("{f}/")}))(t).Deleted, 2)
	if _, err := f.Delete(ctx, DeleteRequest{Key: "f", End: "g"}); c.shards > 1 {
		mentions(t, err, "a fenced deletion must stay within one shard")
	} else {
		tc.Check(t, err)
	}
}

func TestADeposedHolderIsRefusedInEveryShard(t *testing.T) {
	ctx, _, c := start(t, tc.Options{Shards: 8})
	keys := map[int]string{}
	for i := 0; len(keys) < c.shards; i++ {
		keys[c.ShardOf(fmt.Sprint(i))] = fmt.Sprint(i)
	}
	putsEnd := func(f *Fenced, value string, want error) {
		t.Helper()
		_, errs := inShards(0, c.shards, func(shard int) (PutResponse, error) {
			return f.Put(ctx, PutRequest{Key: keys[shard], Value: []byte(value)})
		})
		tc.Same(t, errs, slices.Repeat([]error{want}, c.shards))
	}
	lock := lockFor(ctx, t, c, "leader")
	old := c.Fenced(lock)
	putsEnd(old, "old", nil)
	tc.Check(t, lock.Unlock(ctx))
	// The store decides, and it has no later holder yet.
	putsEnd(old, "old", nil)

	next := c.Fenced(lockFor(ctx, t, c, "leader"))
	tc.Check(t, next.Raise(ctx))
	putsEnd(old, "late", ErrFenced)
	tc.Is(t, tc.ErrorOf(old.Get(ctx, keys[0])), ErrFenced)
	tc.Same(t, tc.Must(c.RemoveFences(ctx, "{leader}/"))(t), 8)
	putsEnd(old, "late", ErrFenced)
	for _, key := range keys {
		tc.Same(t, string(tc.Must(next.Get(ctx, key))(t).Value), "old")
	}
	putsEnd(next, "next", nil)
}

func TestACounterStaysExactThroughALeaderKill(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{Voters: 3})
	leader := cluster.Leader("default")
	const writers, round = 16, 200
	var added, goal atomic.Int64
	goal.Store(math.MaxInt64)
	underWay := make(chan struct{})
	counting := begin(ctx, func(ctx context.Context, r AddRequest) ([]int64, error) {
		sums, errs := inShards(0, writers, func(int) (sums []int64, _ error) {
			for added.Load() < goal.Load() {
				response, err := c.Add(ctx, r)
				if sums = append(sums, response.Sum); added.Add(1) == round {
					close(underWay)
				}
				if err != nil {
					return nil, err
				}
			}
			return sums, nil
		})
		return slices.Concat(sums...), errors.Join(errs...)
	}, AddRequest{Key: "n", Delta: 1})
	select {
	case <-underWay:
	case <-time.After(time.Minute):
		t.Error("the adds make no progress")
	}
	leader.Kill()
	goal.Store(added.Load() + round)

	// Each add has its own sum, and none is missing.
	sums := slices.Sorted(slices.Values(tc.Must(counting())(t)))
	for i, sum := range sums {
		tc.Same(t, sum, int64(i+1))
	}
	tc.Same(t, string(tc.Must(c.Get(ctx, "n"))(t).Value), fmt.Sprint(len(sums)))
}
