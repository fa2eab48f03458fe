package corestone

import (
	"context"
	"iter"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

func TestLeasesLocksAndElections(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		t.Run("leases", func(t *testing.T) { testLeases(ctx, t, c) })
		a, b := tc.Must(c.NewSession(ctx, time.Hour))(t), tc.Must(c.NewSession(ctx, time.Hour))(t)
		t.Run("locks", func(t *testing.T) { testLocks(ctx, t, a, b) })
		t.Run("elections", func(t *testing.T) { testElections(ctx, t, a, b) })
	})
}

func testLeases(ctx context.Context, t *testing.T, c *Client) {
	lease := tc.Must(c.Grant(ctx, time.Hour-time.Millisecond))(t)
	putMany(ctx, t, c, 9, PutRequest{Key: "k", Lease: lease.ID})
	status := tc.Must(c.LeaseStatus(ctx, LeaseStatusRequest{ID: lease.ID, Keys: true}))(t)
	tc.Same(t, []any{status.TTL, len(status.Keys)}, []any{time.Hour, 9})
	tc.Same(t, tc.Must(c.Leases(ctx))(t).IDs, []LeaseID{lease.ID})

	lease.Deadline = time.Now().Add(time.Minute)
	once, cancel := context.WithCancel(ctx)
	tc.Is(t, c.KeepAlive(once, lease, func(Lease) { cancel() }), context.Canceled)
	// A lease that one shard has lost is lost.
	tc.Must(c.revokeIn(ctx, c.shards-1, lease.ID))(t)
	tc.Is(t, tc.ErrorOf(c.Renew(ctx, lease.ID)), ErrLeaseNotFound)
	tc.Is(t, c.KeepAlive(ctx, lease, nil), ErrExpired)
	tc.Same(t, tc.Must(c.LeaseStatus(ctx, LeaseStatusRequest{ID: lease.ID}))(t).Remaining, -time.Second)
	tc.Same(t, tc.ErrorOf(c.Revoke(ctx, lease.ID)) == nil, c.shards > 1)
	tc.Same(t, tc.Must(c.Range(ctx, RangeRequest{Key: "k", End: "l"}))(t).Count, 0)

	const local = 0x10ca11<<40 | 5
	tc.Must(invoke(ctx, c, newCall(wire.LeaseGrant, write, c.shards-1, local, 3600), (*decoder).lease))(t)
	tc.Same(t, tc.Must(c.Renew(ctx, local))(t).TTL, time.Hour)
}

func awaitQueue(ctx context.Context, t *testing.T, q queue, length int64) {
	t.Helper()
	tc.Until(t, func() bool { return tc.Must(q.read(ctx, SortAscend, 0))(t).Count == length })
}

func testLocks(ctx context.Context, t *testing.T, a, b *Session) {
	c, first := a.client, tc.Must(a.Lock(ctx, "lock"))(t)
	holds := func(l *Lock) bool { return tc.Must(c.Txn(ctx, TxnRequest{If: []Compare{l.Compare()}}))(t).Succeeded }
	tc.Is(t, tc.ErrorOf(a.TryLock(ctx, "lock")), ErrLocked)
	tc.Is(t, tc.ErrorOf(b.TryLock(ctx, "lock")), ErrLocked)

	short, cancel := context.WithCancel(ctx)
	impatient := begin(short, b.Lock, "lock")
	awaitQueue(ctx, t, first.place.queue, 2)
	cancel()
	tc.Is(t, tc.ErrorOf(impatient()), context.Canceled)
	awaitQueue(ctx, t, first.place.queue, 1)

	other, sibling := begin(ctx, b.Lock, "lock"), begin(ctx, a.Lock, "lock")
	awaitQueue(ctx, t, first.place.queue, 2)
	tc.Check(t, first.Unlock(ctx))
	second := tc.Must(other())(t)
	tc.Same(t, []bool{holds(first), holds(second), first.Token() < second.Token()}, []bool{false, true, true})
	tc.Must(c.Delete(ctx, DeleteRequest{Key: second.Key()}))(t)
	<-second.Done()
	tc.Is(t, second.Err(), ErrExpired)
	third := tc.Must(sibling())(t)
	tc.Check(t, first.Unlock(ctx))
	tc.Same(t, holds(third), true)

	// A frozen member may create the key long after the client has given that request up.
	third.place.isUncertain = true
	tc.Check(t, third.Unlock(ctx))
	tc.Must(c.Put(ctx, PutRequest{Key: third.Key(), Lease: a.Lease()}))(t)
	awaitQueue(ctx, t, first.place.queue, 0)
}

func testElections(ctx context.Context, t *testing.T, a, b *Session) {
	next, stop := iter.Pull2(a.client.Observe(ctx, "election"))
	defer stop()
	observes := func(value string) {
		t.Helper()
		kv, err, _ := next()
		tc.Same(t, string(tc.Must(kv, err)(t).Value), value)
		tc.Same(t, tc.Must(a.client.Leader(ctx, "election"))(t), kv)
	}
	first := tc.Must(a.Campaign(ctx, "election", []byte("a")))(t)
	observes("a")
	go b.Campaign(ctx, "election", []byte("b"))
	awaitQueue(ctx, t, first.place.queue, 2)
	tc.Check(t, first.Proclaim(ctx, []byte("a2")))
	observes("a2")
	tc.Check(t, a.Close(ctx))
	observes("b")
	tc.Is(t, first.Proclaim(ctx, nil), ErrExpired)
	tc.Is(t, tc.ErrorOf(a.Lock(ctx, "election")), ErrExpired)
}

func TestASessionForOneNameIsInOneShard(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{Shards: 4})
	s := tc.Must(c.NewSessionFor(ctx, "report", 2*time.Second))(t)
	lock := tc.Must(s.Lock(ctx, "locks/{report}"))(t)
	tc.Must(c.Put(ctx, PutRequest{Key: "report", Lease: s.Lease()}))(t)
	granted := s.Deadline()
	tc.Until(t, func() bool { return s.Deadline().After(granted) })
	for shard, group := range cluster.Groups() {
		alone := open(t, Config{Endpoints: cluster.Endpoints(), Keyspace: group})
		tc.Same(t, len(tc.Must(alone.Leases(ctx))(t).IDs) == 1, shard == c.ShardOf("report"))
	}
	tc.Same(t, tc.Must(c.Renew(ctx, s.Lease()))(t).ID, s.Lease())
	other := "a"
	for c.ShardOf(other) == c.ShardOf("report") {
		other += "a"
	}
	mentions(t, tc.ErrorOf(s.Lock(ctx, other)), "another shard")
	tc.Check(t, lock.Err())
	tc.Check(t, s.Close(ctx))
	tc.Same(t, tc.Must(c.Get(ctx, "report"))(t).Exists(), false)
}
