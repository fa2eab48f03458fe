package corestone

import (
	"context"
	"fmt"
	"slices"
)

const (
	// permitsMax lets their names have four digits.
	permitsMax = 9999
	// permitsPerTxn is half of the default limit on a transaction's operations.
	permitsPerTxn = 64
)

// A Permit is a permit of a semaphore that a session holds. It returns when the session ends.
type Permit struct {
	Key  string // no other holder has it
	hold *hold
}

// SetPermits gives a semaphore up to 9,999 permits, which are keys under NAME/permits/. If it has had more,
// their holders keep them until they release them. After an error, the count may be between the old and the
// new one. In a sharded keyspace, a name without a tag becomes {NAME}.
func (c *Client) SetPermits(ctx context.Context, name string, count int) error {
	q, err := c.queueOf(name)
	if err != nil {
		return err
	}
	if count < 0 || count > permitsMax {
		return invalid("a semaphore can have up to 9,999 permits")
	}
	prefix := q.prefix + "permits/"
	key := func(number int) string { return fmt.Sprintf("%s%04d", prefix, number) }
	ops := []Op{DeleteRequest{Key: key(count), End: PrefixEnd(prefix)}}
	for number := range count {
		ops = append(ops, PutRequest{Key: key(number)})
	}
	for part := range slices.Chunk(ops, permitsPerTxn) {
		if _, err := c.Txn(ctx, TxnRequest{Then: part}); err != nil {
			return err
		}
	}
	return nil
}

// Acquire waits for a permit of a semaphore, through any failure that the session survives. Waiters are served
// in the order of their arrival. The context bounds only the wait, and its end loses no permit.
// It may fail with [ErrNoPermits].
func (s *Session) Acquire(ctx context.Context, name string) (*Permit, error) {
	c, err := s.claimerOf(name, "permits/", "holders/")
	if err != nil {
		return nil, err
	}
	c.isSemaphore = true
	claimed, err := c.take(ctx, 1)
	if err != nil {
		return nil, err
	}
	return &Permit{claimed.Jobs[0].Key, c.hold(claimed.Jobs[0], claimed.Revision)}, nil
}

// Compare returns a condition for a transaction that is true exactly while the permit is held.
func (p *Permit) Compare() Compare { return p.hold.compare() }

// Release releases the permit, and waits for that. If the context ends first, the session goes on trying.
func (p *Permit) Release(ctx context.Context) error { return p.hold.release(ctx) }
