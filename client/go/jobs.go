package corestone

import "context"

// A Job is a job that a session holds. Finish it or release it.
//
// It returns to its queue when the session ends, so its work may be done twice. Only what [Job.Finish]
// writes happens exactly once.
type Job struct {
	KeyValue
	hold *hold
}

// Enqueue adds a job to the end of a queue. Its key is under NAME/jobs/. In a sharded keyspace, a name
// without a tag becomes {NAME}.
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
		jobs[i] = &Job{kv, c.hold(kv, claimed.Revision)}
	}
	return jobs, nil
}

// Compare returns a condition for a transaction that is true exactly while the job is held.
func (j *Job) Compare() Compare { return j.hold.compare() }

// Finish deletes the job and writes its results, atomically. They must be in the queue's shard. It fails with
// [ErrExpired] if the job is no longer held. After any error, the job is put back unless it is finished.
func (j *Job) Finish(ctx context.Context, results ...Op) error {
	if j.hold.isEnded.Swap(true) {
		return ErrExpired
	}
	ops := append([]Op{DeleteRequest{Key: j.Key}, DeleteRequest{Key: j.hold.mark}}, results...)
	response, err := j.hold.claimer.client.Txn(ctx, TxnRequest{If: []Compare{j.Compare()}, Then: ops})
	if err != nil {
		j.hold.abandon()
	} else if !response.Succeeded {
		return ErrExpired
	}
	return err
}

// Release puts the job back in its place, and waits for that. If the context ends first, the session goes on
// trying. After Finish, it does nothing.
func (j *Job) Release(ctx context.Context) error { return j.hold.release(ctx) }
