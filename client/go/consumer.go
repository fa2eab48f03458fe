package corestone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// A consumer rests for restFirst after a failure, and twice as long after each further one in a row.
	restFirst = 250 * time.Millisecond
	restMax   = 8 * time.Second
)

// movedName matches the name of a job that was moved. It has the failed attempts, and the job's first key.
var movedName = regexp.MustCompile(`(?s)^\d{19}-retry-(\d{1,9})-(.+)$`)

// Retries says what becomes of a job that fails.
type Retries struct {
	// Attempts is the number of failures after which the job goes to the queue NAME/failed. 0 means 10.
	Attempts int
	// LastPause is how long the job waits before its last attempt, so that a shorter outage sets no job aside.
	// Each earlier pause is half as long, down to the cluster's shortest TTL. 0 means a minute.
	LastPause time.Duration
}

// A Consumer takes the jobs of one queue, and keeps a job that fails from blocking the others. It is safe for
// concurrent use.
//
// An attempt fails if the program calls [Job.Fail], if [Job.Finish] is refused, or if the program dies or
// loses its session. [Job.Release] and [Session.Close] do not count, unless Close runs during a panic.
type Consumer struct {
	session *Session
	name    string
	retries Retries

	mu        sync.Mutex
	rest      time.Duration // after the last failure; 0 after a success
	restsTill time.Time
}

// Consumer returns a consumer of a queue. It makes no call.
func (s *Session) Consumer(name string, r Retries) *Consumer {
	r.Attempts, r.LastPause = cmp.Or(max(r.Attempts, 0), 10), cmp.Or(max(r.LastPause, 0), time.Minute)
	return &Consumer{session: s, name: name, retries: r}
}

// Take is like [Session.Take], and also records that an attempt has begun. After a failure, it first rests for
// 250 ms, and twice as long after each further one in a row, up to 8 s.
func (c *Consumer) Take(ctx context.Context) (*Job, error) {
	c.mu.Lock()
	rest := time.Until(c.restsTill)
	c.mu.Unlock()
	ctx, cancel := within(ctx, c.session.ctx)
	defer cancel(nil)
	if !sleep(ctx, rest) {
		return nil, causeOf(ctx)
	}
	for {
		job, err := c.session.Take(ctx, c.name)
		if err != nil {
			return nil, err
		}
		job.consumer = c
		hasDied, err := job.begin(ctx)
		if err != nil {
			_ = job.Release(ctx)
		} else if hasDied {
			err = job.move(ctx)
		} else {
			return job, nil
		}
		// If the job was lost with the session, the next claim reports that.
		if err != nil && !errors.Is(err, ErrExpired) {
			return nil, cmp.Or(c.session.Err(), err)
		}
	}
}

func (c *Consumer) onSuccess() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rest = 0
}

func (c *Consumer) onFailure() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rest = min(max(2*c.rest, restFirst), restMax)
	c.restsTill = time.Now().Add(c.rest)
}

// FirstKey returns the key under which the job was enqueued. Its Key changes with each failure.
func (j *Job) FirstKey() string {
	first, _ := j.past()
	return first
}

// Failures returns the number of earlier attempts that have failed.
func (j *Job) Failures() int {
	_, failures := j.past()
	return failures
}

func (j *Job) past() (firstKey string, failures int) {
	match := movedName.FindStringSubmatch(strings.TrimPrefix(j.hold.job, j.hold.claimer.jobs))
	if match == nil {
		return j.hold.job, 0
	}
	failures, _ = strconv.Atoi(match[1])
	return match[2], failures
}

// Fail moves the job behind the others, where it pauses, or after its last attempt to the queue NAME/failed.
// The job keeps its value and its lease. The errors are those of [Job.Finish].
//
// A job that did not come from a [Consumer] is released instead. After Finish or Release, it does nothing.
func (j *Job) Fail(ctx context.Context) error {
	if j.consumer == nil {
		return j.Release(ctx)
	}
	if j.hold.ending.Load() == nil {
		j.consumer.onFailure()
	}
	return j.move(ctx)
}

// begin puts the key that records the attempt. It reports whether the key of an earlier holder was still there.
func (j *Job) begin(ctx context.Context) (hasDied bool, err error) {
	h, own := j.hold, strconv.FormatInt(j.hold.created, 10)
	h.attempt = h.claimer.prefix + "attempts/" + strings.TrimPrefix(h.job, h.claimer.jobs)
	h.claimer.session.unsettled.Store(h, nil)
	return persist(ctx, func() (bool, error) {
		r, err := h.claimer.client.Txn(ctx, h.ifHeld(PutRequest{Key: h.attempt, Value: []byte(own), Previous: true}))
		if isRefusedForSpace(err) {
			// Doing the job frees space, which matters more than counting this attempt.
			return false, nil
		} else if err != nil || !r.Succeeded {
			return false, cmp.Or(err, ErrExpired)
		}
		earlier := r.Responses[0].Put.Previous
		return earlier != nil && string(earlier.Value) != own, nil
	})
}

// move replaces the job by a copy whose name has one more failure.
func (j *Job) move(ctx context.Context) error {
	h, c, retries := j.hold, j.hold.claimer, j.consumer.retries
	first, failures := j.past()
	failures++
	return h.end(ctx, failing, func(life context.Context) error {
		// The program may have changed its copy of the value.
		stored, err := persist(life, func() (RangeResponse, error) { return c.client.Range(life, RangeRequest{Key: h.job}) })
		if err != nil {
			return h.conclude(TxnResponse{}, false, err)
		}
		job, name := stored.first(), fmt.Sprintf("%019d-retry-%d-%s", stored.Revision, failures, first)
		if !job.Exists() {
			return h.conclude(h.commit(life, h.ifHeld(h.ownDeletions()...)))
		}
		copies := []Op{PutRequest{Key: c.prefix + "failed/jobs/" + name, Value: job.Value, Lease: job.Lease}}
		if failures < retries.Attempts {
			// No consumer takes a job that has a mark, so a mark with a TTL is a pause.
			pause := PutWithTTLRequest{Key: c.marks + name, TTL: max(retries.LastPause>>(retries.Attempts-1-failures), time.Second)}
			copies = []Op{PutRequest{Key: c.jobs + name, Value: job.Value, Lease: job.Lease}, pause}
		}
		txn := h.ifHeld(append(append([]Op{DeleteRequest{Key: h.job}}, h.ownDeletions()...), copies...)...)
		txn.If = append(txn.If, Compare{Key: h.job, Field: FieldModRevision, Number: job.ModRevision})
		// A job that has just expired or was replaced only loses its mark.
		txn.Else = []Op{h.ifHeld(h.ownDeletions()...)}
		r, isInDoubt, err := h.commit(life, txn)
		if errors.Is(err, errTooLarge) {
			// It cannot be copied, so it pauses in its place.
			pause := PutWithTTLRequest{Key: h.mark, TTL: retries.LastPause}
			return h.conclude(h.commit(life, h.ifHeld(pause, DeleteRequest{Key: h.attempt})))
		}
		r.Succeeded = r.Succeeded || err == nil && r.Responses[0].Txn.Succeeded
		return h.conclude(r, isInDoubt, err)
	})
}
