package corestone

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func TestCallsFollowTheLeadersAndLeaveAFrozenOne(t *testing.T) {
	t.Parallel()
	ctx, cluster := tc.Context(t), tc.Start(t, tc.Options{Voters: 3, Shards: 4})
	// The other members are known only by their advertised URLs.
	c := open(t, Config{Endpoints: cluster.Endpoints()[:1], Keyspace: cluster.Keyspace})
	keys := map[int]string{}
	for i := 0; len(keys) < c.Shards(); i++ {
		keys[c.ShardOf(fmt.Sprint(i))] = fmt.Sprint(i)
	}
	servedBy := func(shard int) uint64 { return tc.Must(c.Range(ctx, RangeRequest{Key: keys[shard]}))(t).MemberID }
	awaitRoutes := func() {
		for shard, group := range cluster.Groups() {
			tc.Until(t, func() bool { return servedBy(shard) == cluster.Leader(group).ID() })
		}
	}
	awaitRoutes()
	tc.Check(t, c.SetEndpoints(cluster.Endpoints()...))
	frozen := cluster.Members[0]
	id := frozen.ID()
	frozen.Signal(syscall.SIGSTOP)
	for shard := range keys {
		tc.Until(t, func() bool { return servedBy(shard) != id })
	}
	frozen.Signal(syscall.SIGCONT)
	awaitRoutes()
}

func TestARestoreEndsWatchesAndLaterLocks(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{})
	s, backup := tc.Must(c.NewSession(ctx, time.Hour))(t), filepath.Join(t.TempDir(), "backup")
	kept := tc.Must(s.Lock(ctx, "kept"))(t)
	cluster.Ensure("snapshot save " + backup)
	lost, w := tc.Must(s.Lock(ctx, "lost"))(t), tc.Must(c.Watch(ctx, WatchRequest{Key: "k"}))(t)

	// The new history overtakes the old one before the client sees it.
	cluster.Impair(tc.Impairment{Member: cluster.Members[0], Clients: tc.Flow{IsCut: true}})
	cluster.Members[0].Restore(backup)
	for range 3 {
		cluster.Ensure("put k restored")
	}
	cluster.Impair(tc.Impairment{})
	tc.Is(t, tc.ErrorOf(w.Next()), ErrCompacted)
	tc.Until(t, func() bool { return lost.Err() != nil })
	tc.Check(t, kept.Proclaim(ctx, []byte("still held")))
}

func TestAMemberThatStopsCostsNoRead(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{})
	reading, stop := context.WithCancel(ctx)
	reader := begin(reading, func(ctx context.Context, key string) (kv KeyValue, err error) {
		for err == nil {
			kv, err = c.Get(ctx, key)
		}
		return kv, err
	}, "k")
	cluster.Members[0].Signal(syscall.SIGTERM)
	cluster.Members[0].Wait()
	cluster.Members[0].Start()
	tc.Must(c.Get(ctx, "k"))(t)
	stop()
	tc.Is(t, tc.ErrorOf(reader()), context.Canceled)
}
