package corestone

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"
)

// A place is a session's key in one queue.
//
// Invariants:
//   - One goroutine occupies it at a time, and the next waits until the key is deleted.
//   - The occupant has the lock only if one read shows its key, and no older one.
//   - A key without an occupant is deleted, even one that a frozen member creates late. It would
//     block the queue for the session's whole life.
type place struct {
	queue
	session *Session
	key     string
	users   int // guarded by the session's mutex

	occupancy turn
	// access is held by the occupant, and by each deletion. It guards the fields below.
	access      turn
	isUncertain bool // a creation may still take effect
	isSwept     bool
}

// A departure is the deletion of an occupant's key.
type departure struct {
	done chan struct{}
	err  error
}

func (s *Session) occupy(ctx context.Context, q queue, m manner) (p *place, err error) {
	s.mu.Lock()
	if p = s.places[q.prefix]; p == nil {
		p = &place{queue: q, session: s, key: fmt.Sprintf("%s%x", q.prefix, s.id), occupancy: newTurn(), access: newTurn()}
		s.places[q.prefix] = p
	}
	p.users++
	s.mu.Unlock()
	if m == waiting {
		err = p.occupancy.take(ctx)
	} else if !p.occupancy.tryTake() {
		err = ErrLocked
	}
	if err == nil {
		if err = p.access.take(ctx); err == nil {
			return p, nil
		}
		p.occupancy.release()
	}
	p.forget()
	return nil, err
}

func (p *place) forget() {
	p.session.mu.Lock()
	defer p.session.mu.Unlock()
	if p.users--; p.users == 0 {
		delete(p.session.places, p.prefix)
	}
}

func (p *place) createdAt(revision int64) []Compare {
	return []Compare{{Key: p.key, Field: FieldCreateRevision, Number: revision}}
}

// doOrRead runs op if the key has this create revision. Otherwise it returns the key.
func (p *place) doOrRead(ctx context.Context, created int64, op Op) (r TxnResponse, kv KeyValue, err error) {
	r, err = p.client.Txn(ctx, TxnRequest{If: p.createdAt(created), Then: []Op{op}, Else: []Op{RangeRequest{Key: p.key}}})
	if len(r.Responses) == 1 && r.Responses[0].Range != nil {
		kv = r.Responses[0].Range.first()
	}
	return r, kv, err
}

// create creates the key unless it exists, and returns its create revision.
func (p *place) create(ctx context.Context, value []byte) (int64, error) {
	r, own, err := p.doOrRead(ctx, 0, PutRequest{Key: p.key, Value: value, Lease: p.session.id})
	p.isUncertain = p.isUncertain || errors.Is(err, ErrOutcomeUnknown)
	if err != nil || r.Succeeded {
		return r.Revision, err
	}
	if !bytes.Equal(own.Value, value) {
		err = p.setValue(ctx, own.CreateRevision, value)
	}
	return own.CreateRevision, err
}

func (p *place) setValue(ctx context.Context, created int64, value []byte) error {
	r, _, err := p.doOrRead(ctx, created, PutRequest{Key: p.key, Value: value, Lease: p.session.id})
	if err == nil && !r.Succeeded {
		return ErrExpired
	}
	return err
}

// firstInLine returns a revision at which the key was the oldest of the queue.
func (p *place) firstInLine(ctx context.Context, created int64, m manner) (int64, error) {
	for {
		line, err := p.read(ctx, SortDescend, created)
		switch own := line.first(); {
		case err != nil:
			return 0, err
		case own.Key != p.key || own.CreateRevision != created:
			return 0, ErrExpired
		case len(line.KVs) == 1:
			return line.Revision, nil
		case m == trying:
			return 0, ErrLocked
		}
		if err := p.awaitEvent(ctx, WatchRequest{Key: line.KVs[1].Key, NoPuts: true}, line.Revision); err != nil {
			return 0, err
		}
	}
}

// leave ends an occupancy, and deletes the key in the background. created is 0 if it is unknown.
func (p *place) leave(created int64) *departure {
	d := &departure{done: make(chan struct{})}
	p.occupancy.release()
	go func() {
		defer p.forget()
		if _, d.err = p.delete(created); d.err != nil && p.session.Err() != nil {
			d.err = p.session.Err()
		}
		sweeps := !p.isSwept && (p.isUncertain || created != 0 && d.err != nil)
		p.isSwept = p.isSwept || sweeps
		p.access.release()
		close(d.done)
		for sweeps {
			// The pause is long, because another attempt may cost a login.
			sweeps = p.sweep() == nil || sleep(p.session.ctx, time.Second)
		}
	}()
	return d
}

func (d *departure) wait(ctx context.Context) error {
	select {
	case <-d.done:
		return d.err
	case <-ctx.Done():
		return causeOf(ctx)
	}
}

// delete returns a revision at which the key does not exist. Each deletion names the create
// revision, so it harms no later key if it is executed late.
func (p *place) delete(created int64) (int64, error) {
	return persist(p.session.ctx, func() (int64, error) {
		for {
			r, other, err := p.doOrRead(p.session.ctx, created, DeleteRequest{Key: p.key})
			if !other.Exists() {
				return r.Revision, err
			}
			created = other.CreateRevision
		}
	})
}

// sweep deletes the key if it exists without an occupant, and waits until it is created again.
func (p *place) sweep() error {
	ctx := p.session.ctx
	if err := p.access.take(ctx); err != nil {
		return err
	}
	found, err := p.client.Range(ctx, RangeRequest{Key: p.key})
	absentAt := found.Revision
	if stray := found.first(); stray.Exists() {
		absentAt, err = p.delete(stray.CreateRevision)
	}
	p.access.release()
	if err != nil {
		return err
	}
	return p.awaitEvent(ctx, WatchRequest{Key: p.key, NoDeletes: true}, absentAt)
}
