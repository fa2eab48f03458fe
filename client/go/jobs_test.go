package corestone

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func awaitLine(ctx context.Context, t *testing.T, c *Client, name string, length int64) {
	tc.Until(t, func() bool { return countUnder(ctx, t, c, name+"/waiters/") == length })
}

// freeze puts keys in a line, as waiters do that never act again.
func freeze(ctx context.Context, t *testing.T, c *Client, name string, count int) {
	lease := tc.Must(c.Grant(ctx, time.Hour))(t)
	for number := range count {
		tc.Must(c.Put(ctx, PutRequest{Key: fmt.Sprintf("%s/waiters/%019d-%d", name, 0, number), Lease: lease.ID}))(t)
	}
}

func TestWaitersPassFrozenOnesAndKeepTheirOrder(t *testing.T) {
	ctx, _, c := start(t, tc.Options{})
	s, served := tc.Must(c.NewSession(ctx, time.Hour))(t), make(chan int64)
	freeze(ctx, t, c, "q", 30)
	for number := range int64(4) {
		go func() {
			if _, err := s.Take(ctx, "q"); err == nil {
				served <- number
			}
		}()
		awaitLine(ctx, t, c, "q", 31+number)
	}
	began := time.Now()
	tc.Must(c.Enqueue(ctx, "q", nil))(t)
	first := <-served
	tc.Same(t, time.Since(began) < 10*time.Second, true)
	awaitLine(ctx, t, c, "q", 3)
	for number := range int64(4) {
		if number != first {
			tc.Must(c.Enqueue(ctx, "q", nil))(t)
			tc.Same(t, <-served, number)
		}
	}
	awaitLine(ctx, t, c, "q", 0)
}

func TestTheFirstWaiterYieldsToOneThatRejoinsBeforeIt(t *testing.T) {
	ctx, _, c := start(t, tc.Options{})
	taken := begin(ctx, tc.Must(c.NewSession(ctx, time.Hour))(t).Take, "q")
	awaitLine(ctx, t, c, "q", 1)
	freeze(ctx, t, c, "q", 1)
	began := time.Now()
	tc.Must(c.Enqueue(ctx, "q", nil))(t)
	tc.Must(taken())(t)
	tc.Same(t, turnTimeout <= time.Since(began), true)
}

func TestASemaphoresNewcomerYieldsToTheLineUntilThatIsFrozen(t *testing.T) {
	ctx, _, c := start(t, tc.Options{})
	s := tc.Must(c.NewSession(ctx, time.Hour))(t)
	tc.Check(t, c.SetPermits(ctx, "s", 1))
	freeze(ctx, t, c, "s", 3)
	began := time.Now()
	tc.Until(t, func() bool {
		brief, cancel := context.WithTimeout(ctx, turnTimeout/2)
		defer cancel()
		return tc.ErrorOf(s.Acquire(brief, "s")) == nil
	})
	tc.Same(t, turnTimeout <= time.Since(began) && time.Since(began) < 10*time.Second, true)
}

func TestFinishingOutlastsItsContextAndCanBeAskedAgain(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{})
	s := tc.Must(c.NewSession(ctx, time.Hour))(t)
	tc.Must(c.Enqueue(ctx, "q", nil))(t)
	job := tc.Must(s.Take(ctx, "q"))(t)
	tc.Is(t, job.Finish(ctx, AddRequest{Key: "n", Delta: 1, Bounds: &Bounds{}}), ErrOutOfBounds)

	job = tc.Must(s.Take(ctx, "q"))(t)
	cluster.Ensure("keyspace update default --max-writes-per-second=1")
	tc.Until(t, func() bool { return tc.ErrorOf(c.Put(ctx, PutRequest{Key: "k"})) != nil })
	ended, cancel := context.WithCancel(ctx)
	cancel()
	result := []byte("sent")
	tc.Is(t, job.Finish(ended, PutRequest{Key: "result", Value: result}), ErrOutcomeUnknown)
	clear(result)
	tc.Check(t, s.Close(ctx))
	tc.Check(t, job.Finish(ctx))
	tc.Same(t, string(tc.Must(c.Get(ctx, "result"))(t).Value), "sent")
}

func TestAJobInDoubtIsExpiredOnlyIfItIsStillThere(t *testing.T) {
	ctx, _, c := start(t, tc.Options{})
	s := tc.Must(c.NewSession(ctx, time.Hour))(t)
	for range 2 {
		tc.Must(c.Enqueue(ctx, "q", nil))(t)
	}
	jobs := tc.Must(s.TakeUpTo(ctx, "q", 2))(t)
	tc.Check(t, jobs[0].Finish(ctx))
	inDoubt := func(j *Job) error { return j.hold.conclude(TxnResponse{}, true, nil) }
	tc.Check(t, inDoubt(jobs[0]))
	tc.Must(c.Revoke(ctx, s.id))(t)
	tc.Is(t, inDoubt(jobs[0]), ErrOutcomeUnknown)
	tc.Same(t, errors.Is(inDoubt(jobs[0]), ErrExpired), false)
	tc.Is(t, inDoubt(jobs[1]), ErrExpired)
}

func TestAFailureAndAPanicCountAndAnOrderlyStopDoesNot(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		lease := tc.Must(c.Grant(ctx, time.Hour))(t).ID
		first := tc.Must(c.Append(ctx, AppendRequest{"{q}/jobs/", []byte("\x00\xff"), lease}))(t).Key
		attempt := func(failures int, work func(*Job)) {
			defer func() { tc.Same(t, recover() != nil, failures == 1) }()
			s := tc.Must(c.NewSession(ctx, time.Hour))(t)
			defer s.Close(ctx)
			job := tc.Must(s.Consumer("{q}", Retries{Attempts: 3, LastPause: time.Second}).Take(ctx))(t)
			tc.Same(t, []any{job.FirstKey(), job.Failures()}, []any{first, failures})
			work(job)
		}
		attempt(0, func(j *Job) { tc.Check(t, j.Release(ctx)) })
		attempt(0, func(*Job) {})
		attempt(0, func(j *Job) { tc.Check(t, j.Fail(ctx)) })
		attempt(1, func(*Job) { panic("a bad job") })
		attempt(2, func(j *Job) { clear(j.Value); tc.Check(t, j.Fail(ctx)) })

		failed := tc.Must(tc.Must(c.NewSession(ctx, time.Hour))(t).Take(ctx, "{q}/failed"))(t)
		tc.Same(t, []any{string(failed.Value), failed.Lease, failed.FirstKey()}, []any{"\x00\xff", lease, first})
		tc.Check(t, failed.Finish(ctx))
		tc.Until(t, func() bool { return countUnder(ctx, t, c, "{q}/") == 0 })
	})
}

func TestEachCauseOfABacklogMatchesItsError(t *testing.T) {
	tc.Is(t, &Error{codeResourceExhausted, "corestone: appends are paused, because the store is near its quota"}, ErrBacklog)
	tc.Same(t, errors.Is(errTooMany, ErrBacklog), false)
}
