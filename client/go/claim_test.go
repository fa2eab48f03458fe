package corestone

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func countUnder(ctx context.Context, t *testing.T, c *Client, prefix string) int64 {
	return tc.Must(c.Range(ctx, RangeRequest{Key: prefix, End: PrefixEnd(prefix), CountOnly: true}))(t).Count
}

func TestAClaimWhoseResultIsGoneIsTakenBack(t *testing.T) {
	ctx, _, c := start(t, tc.Options{})
	s := tc.Must(c.NewSession(ctx, time.Hour))(t)
	for range 2 {
		tc.Must(c.Enqueue(ctx, "q", nil))(t)
	}
	kept, claimer := tc.Must(s.Take(ctx, "q"))(t), tc.Must(s.claimerOf("q", "jobs/", "claims/"))(t)
	lost := ClaimRequest{Prefix: claimer.jobs, Marks: claimer.marks, Lease: s.id, Value: []byte("lost")}
	tc.Same(t, len(tc.Must(claimer.claimOnce(lost, ""))(t).Jobs), 1)
	tc.Check(t, claimer.takeBack("lost"))
	late := TxnRequest{If: []Compare{{Key: claimer.guard, Field: FieldVersion}}, Then: []Op{lost}}
	tc.Same(t, tc.Must(c.Txn(ctx, late))(t).Succeeded, false)
	tc.Check(t, tc.Must(s.Take(ctx, "q"))(t).Finish(ctx))
	tc.Check(t, kept.Finish(ctx))
}

func TestClaimsQueuesAndSemaphores(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		t.Run("claim", func(t *testing.T) { testClaim(ctx, t, c) })
		t.Run("queue", func(t *testing.T) { testQueue(ctx, t, c) })
		t.Run("semaphore", func(t *testing.T) { testSemaphore(ctx, t, c) })
	})
}

func testClaim(ctx context.Context, t *testing.T, c *Client) {
	r := ClaimRequest{Prefix: "{c}/jobs/", Marks: "{c}/marks/", Limit: 2, Value: []byte("me")}
	mentions(t, tc.ErrorOf(c.Claim(ctx, r)), "needs a lease")
	r.Lease = tc.Must(c.Grant(ctx, time.Hour))(t).ID
	for _, name := range []string{"a", "b", "c"} {
		tc.Must(c.Put(ctx, PutRequest{Key: r.Prefix + name, Value: []byte(name)}))(t)
	}
	first := tc.Must(c.Claim(ctx, r))(t)
	tc.Same(t, []any{len(first.Jobs), string(first.Jobs[1].Value), first.Next}, []any{2, "b", r.Prefix + "b\x00"})
	mark := KeyValue{r.Marks + "b", r.Value, first.Revision, first.Revision, 1, r.Lease}
	tc.Same(t, tc.Must(c.Get(ctx, mark.Key))(t), mark)
	r.Start = first.Next
	last := tc.Must(c.Txn(ctx, TxnRequest{Then: []Op{r, AddRequest{Key: "{c}/n", Delta: 1}}}))(t).Responses
	tc.Same(t, []any{last[0].Claim.Jobs[0].Key, last[0].Claim.Next, last[1].Add.Sum}, []any{r.Prefix + "c", "", int64(1)})
	if r.Prefix = "{other}/"; c.shards > 1 {
		mentions(t, tc.ErrorOf(c.Claim(ctx, r)), "the same tag")
	}
}

func testQueue(ctx context.Context, t *testing.T, c *Client) {
	const jobs = 200
	s := tc.Must(c.NewSessionFor(ctx, "{q}", time.Hour))(t)
	consuming, stop := context.WithCancel(ctx)
	var consumers sync.WaitGroup
	for range 8 {
		consumers.Add(1)
		go func() {
			defer consumers.Done()
			for turn := 0; consuming.Err() == nil; turn++ {
				// Many calls are cancelled, at varying moments.
				brief, cancel := context.WithTimeout(consuming, 100*time.Microsecond<<(turn%11))
				if job, err := s.Take(brief, "{q}"); err == nil && turn%5 == 0 {
					_ = job.Release(brief)
				} else if err == nil {
					_ = job.Finish([]context.Context{ctx, brief}[turn%2], AddRequest{Key: "{q}-done/" + string(job.Value), Delta: 1})
				}
				cancel()
			}
		}()
	}
	for job := range jobs {
		tc.Must(c.Enqueue(ctx, "{q}", fmt.Append(nil, job)))(t)
	}
	tc.Until(t, func() bool { return countUnder(ctx, t, c, "{q}-done/") > 0 })
	stop()
	consumers.Wait()
	// Whatever the cancelled calls have taken comes back, although their session lives.
	tc.Until(t, func() bool { return countUnder(ctx, t, c, "{q}/claims/") == 0 })
	for countUnder(ctx, t, c, "{q}/jobs/") > 0 {
		for _, job := range tc.Must(s.TakeUpTo(ctx, "{q}", 50))(t) {
			tc.Check(t, job.Finish(ctx, AddRequest{Key: "{q}-done/" + string(job.Value), Delta: 1}))
		}
	}
	for job := range jobs {
		tc.Same(t, string(tc.Must(c.Get(ctx, fmt.Sprint("{q}-done/", job)))(t).Value), "1")
	}
}

func testSemaphore(ctx context.Context, t *testing.T, c *Client) {
	s, doomed := tc.Must(c.NewSession(ctx, time.Hour))(t), tc.Must(c.NewSession(ctx, time.Hour))(t)
	tc.Is(t, tc.ErrorOf(s.Acquire(ctx, "s")), ErrNoPermits)
	tc.Check(t, c.SetPermits(ctx, "s", 100))
	tc.Check(t, c.SetPermits(ctx, "s", 2))
	first, second := tc.Must(s.Acquire(ctx, "s"))(t), tc.Must(doomed.Acquire(ctx, "s"))(t)
	brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	tc.Is(t, tc.ErrorOf(s.Acquire(brief, "s")), context.DeadlineExceeded)
	waiting := begin(ctx, s.Acquire, "s")
	tc.Check(t, doomed.Close(ctx))
	tc.Same(t, tc.Must(waiting())(t).Key, second.Key)
	tc.Same(t, tc.Must(c.Txn(ctx, TxnRequest{If: []Compare{second.Compare()}}))(t).Succeeded, false)
	waiting = begin(ctx, s.Acquire, "s")
	tc.Check(t, first.Release(ctx))
	tc.Same(t, tc.Must(waiting())(t).Key, first.Key)
}
