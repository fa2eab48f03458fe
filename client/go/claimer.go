package corestone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"
)

// A claimer claims the jobs of one queue, or the permits of one semaphore, for a session. See
// docs/design/coordination.md.
//
// Invariants:
//   - A mark of a living session belongs to one hold, or a goroutine is deleting it.
//   - A mark is deleted only under a comparison of its create revision, so no other call's job is released.
type claimer struct {
	queue
	session     *Session
	jobs, marks string
	waiters     string // the prefix of the line
	guard       string // a claim applies only while this key is unchanged
	isSemaphore bool
}

// A page is the result of one claim.
type page struct {
	ClaimResponse
	hasYielded bool // it has examined no key, because others were waiting
}

func (s *Session) claimerOf(name, jobs, marks string) (*claimer, error) {
	q, err := s.queueOf(name)
	guard := fmt.Sprintf("%ssessions/%x", q.prefix, s.id)
	return &claimer{queue: q, session: s, jobs: q.prefix + jobs, marks: q.prefix + marks, waiters: q.prefix + "waiters/", guard: guard}, err
}

// take waits for at least one key.
func (c *claimer) take(ctx context.Context, limit int) (ClaimResponse, error) {
	ctx, cancel := within(ctx, c.session.ctx)
	defer cancel(nil)
	claimed, err := c.takeInTurn(ctx, limit)
	if errors.Is(err, ErrLeaseNotFound) {
		c.session.end(ErrExpired)
	}
	return claimed, cmp.Or(c.session.Err(), err)
}

func (c *claimer) takeInTurn(ctx context.Context, limit int) (ClaimResponse, error) {
	place := waiter{claimer: c}
	defer place.leave()
	// A queue's newcomer claims at once, so that a backlog is not handed out one waiter after another.
	var yieldsBelow string
	if c.isSemaphore {
		yieldsBelow = PrefixEnd(c.waiters)
	}
	for ; ; yieldsBelow = place.yieldsBelow() {
		found, err := persist(ctx, func() (page, error) { return c.search(ctx, limit, yieldsBelow) })
		if err != nil || len(found.Jobs) > 0 {
			return found.ClaimResponse, err
		}
		if err := place.wait(ctx, found); err != nil {
			return ClaimResponse{}, err
		}
	}
}

// search claims until it has a key, or has examined all. It then has the revision of its first claim.
func (c *claimer) search(ctx context.Context, limit int, yieldsBelow string) (page, error) {
	found, err := c.claim(ctx, limit, "", yieldsBelow)
	first := found.Revision
	for err == nil && len(found.Jobs) == 0 && found.Next != "" {
		found, err = c.claim(ctx, limit, found.Next, yieldsBelow)
	}
	if err == nil && len(found.Jobs) == 0 {
		found.Revision = first
		err = c.checkPermits(ctx)
	}
	return found, err
}

// checkPermits fails for a semaphore that has no permits at all.
func (c *claimer) checkPermits(ctx context.Context) error {
	if !c.isSemaphore {
		return nil
	}
	all, err := c.client.Range(ctx, countOf(c.jobs))
	if err == nil && all.Count == 0 {
		return ErrNoPermits
	}
	return err
}

func countOf(prefix string) RangeRequest {
	return RangeRequest{Key: prefix, End: PrefixEnd(prefix), CountOnly: true}
}

// claim runs in a goroutine, which learns the outcome even if the context ends, and then releases the jobs.
func (c *claimer) claim(ctx context.Context, limit int, start, yieldsBelow string) (page, error) {
	if ctx.Err() != nil {
		return page{}, causeOf(ctx)
	}
	var found page
	done := make(chan error)
	go func() {
		number := strconv.FormatUint(c.session.claims.Add(1), 10)
		var err error
		found, err = c.claimOnce(ClaimRequest{c.jobs, c.marks, limit, c.session.id, []byte(number), start}, yieldsBelow)
		if errors.Is(err, ErrOutcomeUnknown) {
			go c.insist(func() error { return c.takeBack(number) })
			// Whatever it has taken goes back, so the caller may claim again.
			err = &Error{codeUnavailable, "corestone: a claim has failed, and is being taken back"}
		}
		select {
		case done <- err:
		case <-ctx.Done():
			for _, job := range found.Jobs {
				c.hold(job, found.Revision).abandon()
			}
		}
	}()
	select {
	case err := <-done:
		return found, err
	case <-ctx.Done():
		return page{}, causeOf(ctx)
	}
}

// claimOnce takes nothing if the line has a key below yieldsBelow.
func (c *claimer) claimOnce(r ClaimRequest, yieldsBelow string) (page, error) {
	for {
		known, _ := c.session.guards.Load(c.guard)
		version, _ := known.(int64)
		conditions := []Compare{{Key: c.guard, Field: FieldVersion, Number: version}}
		if yieldsBelow != "" {
			conditions = append(conditions, Compare{Key: c.waiters, End: yieldsBelow, Field: FieldVersion})
		}
		response, err := c.client.Txn(c.session.ctx, TxnRequest{If: conditions, Then: []Op{r}, Else: []Op{RangeRequest{Key: c.guard}}})
		if err != nil {
			return page{}, err
		}
		if response.Succeeded {
			return page{ClaimResponse: *response.Responses[0].Claim}, nil
		}
		stored := response.Responses[0].Range.first().Version
		if stored == version {
			return page{ClaimResponse{Header: response.Header}, true}, nil
		}
		c.session.guards.Store(c.guard, stored)
	}
}

// takeBack keeps a claim whose outcome is unknown from applying later, and releases what it has taken.
func (c *claimer) takeBack(number string) error {
	ctx, lease := c.session.ctx, c.session.id
	// Even if this is refused, the marks must go. They may be what fills a limit on keys.
	_, refusal := c.client.Put(ctx, PutRequest{Key: c.guard, Lease: lease})
	marks, err := c.client.Range(ctx, RangeRequest{Key: c.marks, End: PrefixEnd(c.marks)})
	for _, mark := range marks.KVs {
		if mark.Lease == lease && string(mark.Value) == number {
			(&hold{claimer: c, mark: mark.Key, created: mark.CreateRevision}).abandon()
		}
	}
	return cmp.Or(refusal, err)
}

// insist repeats an attempt until it succeeds or the session ends.
func (c *claimer) insist(attempt func() error) {
	for isDue := true; isDue; {
		_, err := persist(c.session.ctx, func() (any, error) { return nil, attempt() })
		// The pause is long, because another attempt may cost a login.
		isDue = err != nil && sleep(c.session.ctx, time.Second)
	}
}
