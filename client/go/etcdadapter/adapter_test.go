package etcdadapter

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func configOf(cluster *tc.Cluster) v3.Config {
	// The DialTimeout also bounds the first renewal of a lease.
	config := v3.Config{Endpoints: cluster.Endpoints()[:1], TLS: cluster.TLS, DialTimeout: time.Minute, Logger: zap.NewNop()}
	if cluster.TLS != nil {
		config.Username, config.Password = "root", tc.Password
	}
	return config
}

func open(t *testing.T, cluster *tc.Cluster, newClient func(v3.Config) (*v3.Client, error)) *v3.Client {
	c := tc.Must(newClient(configOf(cluster)))(t)
	t.Cleanup(func() { c.Close() })
	return c
}

// withoutGRPC proves that the calls use the binary protocol.
func withoutGRPC(config v3.Config) (*v3.Client, error) {
	c, err := New(config)
	if err == nil {
		err = c.ActiveConnection().Close()
	}
	return c, err
}

// A transcript has each response and error, without the IDs that differ between clusters.
type transcript []string

var ids = regexp.MustCompile(`\d{12,}`)

func (l *transcript) add(response any, err error) {
	text, _ := json.Marshal(response)
	*l = append(*l, fmt.Sprintf("%s %T %v", ids.ReplaceAll(text, []byte("ID")), err, err))
}

func (l *transcript) useKeys(ctx context.Context, c *v3.Client) {
	for i := range 50 {
		l.add(c.Put(ctx, fmt.Sprint("k", i%40), fmt.Sprint(i%7), v3.WithPrevKV()))
	}
	for _, option := range []v3.OpOption{
		v3.WithLimit(20), v3.WithLimit(-1), v3.WithRev(5), v3.WithRev(-1), v3.WithRev(999), v3.WithKeysOnly(), v3.WithCountOnly(),
		v3.WithSerializable(), v3.WithMinModRev(45), v3.WithMaxModRev(15), v3.WithMinCreateRev(38), v3.WithMaxCreateRev(4),
		v3.WithSort(v3.SortByValue, v3.SortDescend), v3.WithSort(v3.SortByModRevision, v3.SortAscend),
		v3.WithSort(v3.SortByModRevision, v3.SortNone),
	} {
		l.add(c.Get(ctx, "k", v3.WithPrefix(), option))
		stream, err := c.GetStream(ctx, "k", v3.WithPrefix(), option)
		if l.add(nil, err); err == nil {
			l.add(v3.GetStreamToGetResponse(stream))
		}
	}
	for _, compare := range []v3.Cmp{
		v3.Compare(v3.Value("k1"), "=", "6"), v3.Compare(v3.Version("k1"), ">", 2), v3.Compare(v3.CreateRevision("k1"), "=", 3),
		v3.Compare(v3.ModRevision("k"), "<", 30).WithPrefix(), v3.Compare(v3.LeaseValue("k1"), "!=", 7),
	} {
		nested := v3.OpTxn(nil, []v3.Op{v3.OpGet("t")}, nil)
		l.add(c.Txn(ctx).If(compare).Then(v3.OpPut("t", "v"), nested).Else(v3.OpDelete("t", v3.WithPrevKV())).Commit())
	}
	l.add(c.Txn(ctx).Then(v3.OpPut("t", ""), v3.OpPut("t", "")).Commit())
	l.add(c.Put(ctx, "", ""))
	l.add(c.Put(ctx, "missing", "", v3.WithIgnoreValue()))
	l.add(c.Put(ctx, "missing", "", v3.WithIgnoreLease()))
	l.add(c.Delete(ctx, "k3", v3.WithPrefix(), v3.WithPrevKV()))
	l.add(c.Compact(ctx, 10))
	l.add(c.Get(ctx, "k", v3.WithRev(9)))
	ended, cancel := context.WithCancel(ctx)
	cancel()
	l.add(c.Put(ended, "k", ""))
}

func (l *transcript) useLeases(ctx context.Context, t *testing.T, c *v3.Client) {
	granted := tc.Must(c.Grant(ctx, 3600))(t)
	l.add(granted, nil)
	l.add(c.Grant(ctx, math.MaxInt64))
	l.add(c.Put(ctx, "leased", "", v3.WithLease(granted.ID)))
	l.add(tc.Must(c.TimeToLive(ctx, granted.ID, v3.WithAttachedKeys()))(t).Keys, nil)
	l.add(c.KeepAliveOnce(ctx, granted.ID))
	l.add(<-tc.Must(c.KeepAlive(ctx, granted.ID))(t), nil)
	for range 2 {
		l.add(c.Leases(ctx))
		l.add(c.Revoke(ctx, granted.ID))
	}
	l.add(c.TimeToLive(ctx, granted.ID))
	l.add(nil, tc.ErrorOf(c.KeepAliveOnce(ctx, granted.ID)))
	l.add(<-tc.Must(c.KeepAlive(ctx, 1))(t), nil)
}

func (l *transcript) useWatches(ctx context.Context, c *v3.Client) {
	puts, deletions := c.Watch(ctx, "w", v3.WithFilterDelete(), v3.WithCreatedNotify()), c.Watch(ctx, "", v3.WithPrefix(), v3.WithFilterPut(), v3.WithPrevKV())
	l.add(<-puts, nil)
	l.add(c.Put(ctx, "w", "v"))
	l.add(<-puts, nil)
	l.add(c.Delete(ctx, "w"))
	l.add(<-deletions, nil)
	l.add(nil, c.RequestProgress(ctx))
	l.add(<-puts, nil)
	for response := range c.Watch(ctx, "k", v3.WithRev(2)) {
		l.add([]any{response.Canceled, response.CompactRevision}, response.Err())
	}
	for _, option := range []v3.OpOption{v3.WithRev(-1), v3.WithRange("a")} {
		response := <-c.Watch(ctx, "k", option)
		l.add([]any{response.Canceled, rpctypes.ErrorDesc(response.Err())}, nil)
	}
	l.add(nil, c.Watcher.Close())
	for range puts {
	}
}

func TestTheAdapterRespondsLikeEtcdsClient(t *testing.T) {
	t.Parallel()
	record := func(newClient func(v3.Config) (*v3.Client, error)) (l transcript) {
		ctx, c := tc.Context(t), open(t, tc.Start(t, tc.Options{Secure: true}), newClient)
		l.useKeys(ctx, c)
		l.useLeases(ctx, t, c)
		l.useWatches(ctx, c)
		tc.Check(t, ctx.Err())
		return l
	}
	got, want := record(withoutGRPC), record(v3.New)
	tc.Same(t, len(got), len(want))
	for i := range want {
		if got[i] != want[i] {
			t.Errorf("call %d:\ngot  %s\nwant %s", i, got[i], want[i])
		}
	}
}

func TestGetStreamDeliversChunksAsEtcdsClientDoes(t *testing.T) {
	besideEtcdsClient(t, func(t *testing.T, newClient func(v3.Config) (*v3.Client, error)) {
		ctx, c := tc.Context(t), open(t, tc.Start(t, tc.Options{}), newClient)
		for i := range 4 {
			tc.Must(c.Put(ctx, fmt.Sprint("k", i), string(make([]byte, 200_000))))(t)
		}
		var keys []string
		var last v3.RangeStreamResponse
		for chunk := range tc.Must(c.GetStream(ctx, "k", v3.WithPrefix(), v3.WithLimit(3)))(t) {
			tc.Check(t, chunk.Err())
			tc.Same(t, last.GetHeader() == nil && !last.GetMore() && len(chunk.Kvs) <= 1, true)
			for _, kv := range chunk.Kvs {
				keys = append(keys, string(kv.Key))
			}
			last = chunk
		}
		tc.Same(t, fmt.Sprint(keys, last.GetHeader().GetRevision(), last.Count, last.More), "[k0 k1 k2] 5 4 true")
	})
}

func TestTheConcurrencyPackageRunsOverIt(t *testing.T) {
	t.Parallel()
	ctx, cluster := tc.Context(t), tc.Start(t, tc.Options{})
	adapted := open(t, cluster, withoutGRPC)
	a := tc.Must(concurrency.NewSession(adapted, concurrency.WithTTL(3600)))(t)
	b := tc.Must(concurrency.NewSession(open(t, cluster, v3.New), concurrency.WithTTL(3600)))(t)

	// The Go client's own locks are the same keys.
	native := tc.Must(adapted.Watcher.(*watcher).b.client.NewSession(ctx, time.Hour))(t)
	lock, mutex := tc.Must(native.Lock(ctx, "lock"))(t), concurrency.NewMutex(a, "lock")
	tc.Is(t, mutex.TryLock(ctx), concurrency.ErrLocked)
	go lock.Unlock(ctx)
	tc.Check(t, mutex.Lock(ctx))
	tc.Is(t, concurrency.NewMutex(b, "lock").TryLock(ctx), concurrency.ErrLocked)

	election := concurrency.NewElection(a, "election")
	leaders := election.Observe(ctx)
	tc.Check(t, election.Campaign(ctx, "a"))
	tc.Same(t, string((<-leaders).Kvs[0].Value), "a")
	go concurrency.NewElection(b, "election").Campaign(ctx, "b")
	tc.Check(t, a.Close())
	tc.Same(t, string((<-leaders).Kvs[0].Value), "b")

	var adders sync.WaitGroup
	for range 10 {
		adders.Go(func() {
			concurrency.NewSTM(adapted, func(stm concurrency.STM) error {
				count, _ := strconv.Atoi(stm.Get("count"))
				stm.Put("count", strconv.Itoa(count+1))
				return nil
			})
		})
	}
	adders.Wait()
	tc.Same(t, string(tc.Must(adapted.Get(ctx, "count"))(t).Kvs[0].Value), "10")
}

func TestRequireLeaderAtAMemberThatIsCutOff(t *testing.T) {
	t.Parallel()
	ctx, cluster := tc.Context(t), tc.Start(t, tc.Options{Voters: 3})
	c, m, strict := open(t, cluster, New), cluster.Members[0], v3.WithRequireLeader(ctx)
	patient, watch := c.Watch(ctx, "k"), c.Watch(strict, "k")
	var id v3.LeaseID
	tc.Must(fmt.Sscanf(string(m.Ensure("lease grant 3600")), "lease %x", &id))(t)
	renewals := tc.Must(c.KeepAlive(strict, id))(t)
	<-renewals

	cluster.Impair(tc.Impairment{Member: m, MemberID: m.ID(), Peers: tc.Flow{IsCut: true}})
	tc.Until(t, func() bool { return !m.HasLeader() })
	tc.Is(t, tc.ErrorOf(c.Get(strict, "k", v3.WithSerializable())), rpctypes.ErrNoLeader)
	tc.Must(c.Get(ctx, "k", v3.WithSerializable()))(t)
	for _, responses := range []v3.WatchChan{watch, c.Watch(strict, "k")} {
		last := <-responses
		tc.Is(t, last.Err(), rpctypes.ErrNoLeader)
	}
	tc.Same(t, <-renewals, nil)
	tc.Is(t, tc.ErrorOf(c.Put(strict, "k", "")), rpctypes.ErrNoLeader)

	c.SetEndpoints(cluster.Endpoints()...)
	m.OtherVoter().Ensure("put k moved")
	tc.Same(t, string((<-patient).Events[0].Kv.Value), "moved")
}

func TestSettingsThatWouldBeIgnoredAreRefused(t *testing.T) {
	t.Parallel()
	cluster := tc.Start(t, tc.Options{})
	config := configOf(cluster)
	c := tc.Must(New(config))(t)
	for name, keyspace := range map[string]string{"corestone-keyspace": "", "grpc-metadata-corestone-keyspace": "other"} {
		ctx := metadata.AppendToOutgoingContext(tc.Context(t), name, keyspace)
		tc.Same(t, status.Code(tc.ErrorOf(c.Put(ctx, "k", ""))), codes.InvalidArgument)
	}
	tc.Check(t, c.Close())
	tc.Same(t, v3.IsConnCanceled(tc.ErrorOf(c.Get(tc.Context(t), "k"))), true)
	config.Token = "token"
	tc.Same(t, tc.ErrorOf(New(config)) != nil, true)
}
