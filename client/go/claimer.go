package corestone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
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
	guard       string // a claim applies only while this key is unchanged
	ifEmpty     error  // ends a wait if there is no key at all; may be nil
}

// A hold is a claimed key.
type hold struct {
	claimer *claimer
	mark    string
	created int64
	isEnded atomic.Bool
}

func (s *Session) claimerOf(name, jobs, marks string) (*claimer, error) {
	q, err := s.queueOf(name)
	guard := fmt.Sprintf("%ssessions/%x", q.prefix, s.id)
	return &claimer{queue: q, session: s, jobs: q.prefix + jobs, marks: q.prefix + marks, guard: guard}, err
}

// take waits for at least one key.
func (c *claimer) take(ctx context.Context, limit int) (ClaimResponse, error) {
	ctx, cancel := within(ctx, c.session.ctx)
	defer cancel(nil)
	claimed, err := persist(ctx, func() (ClaimResponse, error) {
		for {
			page, err := c.claim(ctx, limit, "")
			revision := page.Revision
			for err == nil && len(page.Jobs) == 0 && page.Next != "" {
				page, err = c.claim(ctx, limit, page.Next)
			}
			if err != nil || len(page.Jobs) > 0 {
				return page, err
			}
			if err := c.waitAfter(ctx, revision); err != nil {
				return ClaimResponse{}, err
			}
		}
	})
	if errors.Is(err, ErrLeaseNotFound) {
		c.session.end(ErrExpired)
	}
	return claimed, cmp.Or(c.session.Err(), err)
}

// claim runs in a goroutine, which learns the outcome even if the context ends, and then releases the jobs.
func (c *claimer) claim(ctx context.Context, limit int, start string) (ClaimResponse, error) {
	if ctx.Err() != nil {
		return ClaimResponse{}, causeOf(ctx)
	}
	var page ClaimResponse
	done := make(chan error)
	go func() {
		number := strconv.FormatUint(c.session.claims.Add(1), 10)
		var err error
		page, err = c.claimOnce(ClaimRequest{c.jobs, c.marks, limit, c.session.id, []byte(number), start})
		if errors.Is(err, ErrOutcomeUnknown) {
			go c.insist(func() error { return c.takeBack(number) })
			// Whatever it has taken goes back, so the caller may claim again.
			err = &Error{codeUnavailable, "corestone: a claim has failed, and is being taken back"}
		}
		select {
		case done <- err:
		case <-ctx.Done():
			for _, job := range page.Jobs {
				c.hold(job, page.Revision).abandon()
			}
		}
	}()
	select {
	case err := <-done:
		return page, err
	case <-ctx.Done():
		return ClaimResponse{}, causeOf(ctx)
	}
}

func (c *claimer) claimOnce(r ClaimRequest) (ClaimResponse, error) {
	for {
		known, _ := c.session.guards.Load(c.guard)
		version, _ := known.(int64)
		response, err := c.client.Txn(c.session.ctx, TxnRequest{
			If:   []Compare{{Key: c.guard, Field: FieldVersion, Number: version}},
			Then: []Op{r},
			Else: []Op{RangeRequest{Key: c.guard}},
		})
		if err != nil {
			return ClaimResponse{}, err
		}
		if response.Succeeded {
			return *response.Responses[0].Claim, nil
		}
		c.session.guards.Store(c.guard, response.Responses[0].Range.first().Version)
	}
}

// takeBack keeps a claim whose outcome is unknown from applying later, and releases what it has taken.
func (c *claimer) takeBack(number string) error {
	ctx, lease := c.session.ctx, c.session.id
	if _, err := c.client.Put(ctx, PutRequest{Key: c.guard, Lease: lease}); err != nil {
		return err
	}
	marks, err := c.client.Range(ctx, RangeRequest{Key: c.marks, End: PrefixEnd(c.marks)})
	for _, mark := range marks.KVs {
		if mark.Lease == lease && string(mark.Value) == number {
			(&hold{claimer: c, mark: mark.Key, created: mark.CreateRevision}).abandon()
		}
	}
	return err
}

// insist repeats an attempt until it succeeds or the session ends.
func (c *claimer) insist(attempt func() error) {
	for isDue := true; isDue; {
		_, err := persist(c.session.ctx, func() (any, error) { return nil, attempt() })
		// The pause is long, because another attempt may cost a login.
		isDue = err != nil && sleep(c.session.ctx, time.Second)
	}
}

// waitAfter waits until a key is put or comes back.
func (c *claimer) waitAfter(ctx context.Context, revision int64) error {
	if c.ifEmpty != nil {
		all, err := c.client.Range(ctx, RangeRequest{Key: c.jobs, End: PrefixEnd(c.jobs), CountOnly: true})
		if err != nil || all.Count == 0 {
			return cmp.Or(err, c.ifEmpty)
		}
	}
	// A finished job loses its mark too, just after its key.
	var deleted string
	return c.follow(ctx, WatchRequest{Key: c.prefix, End: PrefixEnd(c.prefix)}, revision, func(e Event) bool {
		if name, isJob := strings.CutPrefix(e.KV.Key, c.jobs); isJob {
			deleted = c.marks + name
			return e.Deleted
		}
		return !e.Deleted || !strings.HasPrefix(e.KV.Key, c.marks) || e.KV.Key == deleted
	})
}

func (c *claimer) hold(job KeyValue, created int64) *hold {
	return &hold{claimer: c, mark: c.marks + strings.TrimPrefix(job.Key, c.jobs), created: created}
}

func (h *hold) compare() Compare {
	return Compare{Key: h.mark, Field: FieldCreateRevision, Number: h.created}
}

func (h *hold) deleteMark(ctx context.Context) error {
	_, err := h.claimer.client.Txn(ctx, TxnRequest{If: []Compare{h.compare()}, Then: []Op{DeleteRequest{Key: h.mark}}})
	return err
}

// abandon deletes the mark in the background.
func (h *hold) abandon() {
	go h.claimer.insist(func() error { return h.deleteMark(h.claimer.session.ctx) })
}

func (h *hold) release(ctx context.Context) error {
	if h.isEnded.Swap(true) {
		return nil
	}
	ctx, cancel := within(ctx, h.claimer.session.ctx)
	defer cancel(nil)
	if _, err := persist(ctx, func() (any, error) { return nil, h.deleteMark(ctx) }); err != nil {
		h.abandon()
		return cmp.Or(h.claimer.session.Err(), err)
	}
	return nil
}
