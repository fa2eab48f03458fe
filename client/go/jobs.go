package corestone

import (
	"context"
	"slices"
)

// A Job is a job that a session holds. Finish it, release it, or report that it has failed.
//
// It returns to its queue when the session ends, so its work may be done twice. Only what [Job.Finish]
// writes happens exactly once.
type Job struct {
	KeyValue
	hold     *hold
	consumer *Consumer // nil unless its attempts are counted
}

// Enqueue adds a job to the end of a queue. Its key is under NAME/jobs/. In a sharded keyspace, a name
// without a tag becomes {NAME}. It fails with [ErrBacklog] while the store is nearly full.
func (c *Client) Enqueue(ctx context.Context, name string, value []byte) (AppendResponse, error) {
	q, err := c.queueOf(name)
	if err != nil {
		return AppendResponse{}, err
	}
	return c.Append(ctx, AppendRequest{Prefix: q.prefix + "jobs/", Value: value})
}

// Take waits for the oldest job of a queue that no other consumer has, through any failure that the session
// survives. The context bounds only the wait, and its end loses no job.
func (s *Session) Take(ctx context.Context, name string) (*Job, error) {
	jobs, err := s.TakeUpTo(ctx, name, 1)
	if err != nil {
		return nil, err
	}
	return jobs[0], nil
}

// TakeUpTo is like [Session.Take], for at least one job and up to limit, or 128.
func (s *Session) TakeUpTo(ctx context.Context, name string, limit int) ([]*Job, error) {
	c, err := s.claimerOf(name, "jobs/", "claims/")
	if err != nil {
		return nil, err
	}
	claimed, err := c.take(ctx, limit)
	if err != nil {
		return nil, err
	}
	jobs := make([]*Job, len(claimed.Jobs))
	for i, kv := range claimed.Jobs {
		jobs[i] = &Job{KeyValue: kv, hold: c.hold(kv, claimed.Revision)}
	}
	return jobs, nil
}

// Compare returns a condition for a transaction that is true exactly while the job is held.
func (j *Job) Compare() Compare { return j.hold.compare() }

// Finish deletes the job and writes its results, atomically. They must be in the queue's shard.
//
// The session repeats the write through errors that pass, even after the context has ended. An error that
// matches [ErrOutcomeUnknown] means "not known yet", and another call of Finish waits for the same write. After
// any other error, the job is not finished and returns to its queue. That error is [ErrExpired] if the job was
// no longer held.
//
// If the session ends while the outcome is unknown, only the results show whether the job is finished.
func (j *Job) Finish(ctx context.Context, results ...Op) error {
	h := j.hold
	txn := h.ifHeld(slices.Concat([]Op{DeleteRequest{Key: h.job}}, h.ownDeletions(), cloneOps(results, 1))...)
	return h.end(ctx, finishing, func(life context.Context) error {
		err := h.conclude(h.commit(life, txn))
		if err == nil && j.consumer != nil {
			j.consumer.onSuccess()
		}
		return err
	})
}

// Release puts the job back in its place, and waits for that. If the context ends first, the session goes on
// trying. After Finish or Fail, it does nothing.
func (j *Job) Release(ctx context.Context) error { return j.hold.release(ctx) }
