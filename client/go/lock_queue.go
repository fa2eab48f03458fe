package corestone

import (
	"context"
	"errors"
	"iter"
	"time"
)

const retryDelay = 200 * time.Millisecond

// A queue is the keys of one lock or election. The oldest holds the lock.
type queue struct {
	client *Client
	prefix string
}

func (c *Client) queueOf(name string) (queue, error) {
	for _, prefix := range []string{name + "/", "{" + name + "}/"} {
		if tag, _ := tagOf(prefix); c.shards == 1 || tag != "" {
			return queue{c, prefix}, nil
		}
	}
	return queue{}, invalid("in a sharded keyspace, a name must not be empty or begin with }")
}

// read returns the first two keys in an order of creation, without those created after newest,
// unless that is 0.
func (q queue) read(ctx context.Context, order SortOrder, newest int64) (RangeResponse, error) {
	return q.client.Range(ctx, RangeRequest{
		Key: q.prefix, End: PrefixEnd(q.prefix), Limit: 2,
		Order: order, SortBy: SortByCreateRevision, MaxCreateRevision: newest,
	})
}

// follow passes on the events after a revision, until each returns false.
func (q queue) follow(ctx context.Context, r WatchRequest, after int64, each func(Event) bool) error {
	r.StartRevision = after + 1
	w, err := q.client.Watch(ctx, r)
	if err != nil {
		return err
	}
	defer w.Close()
	for {
		response, err := w.Next()
		if err != nil {
			return err
		}
		for _, event := range response.Events {
			if !each(event) {
				return nil
			}
		}
	}
}

func (q queue) awaitEvent(ctx context.Context, r WatchRequest, after int64) error {
	return q.follow(ctx, r, after, func(Event) bool { return false })
}

// mayPersist reports whether starting again may succeed, as after an election or a compaction.
// A lock that gets no watch is polled in this way.
func mayPersist(err error) bool {
	return isTransient(err) || errors.Is(err, ErrCompacted) || errors.Is(err, errTooManyWatches)
}

// persist repeats an attempt for as long as that may help.
func persist[T any](ctx context.Context, attempt func() (T, error)) (T, error) {
	for {
		result, err := attempt()
		if !mayPersist(err) || errors.Is(err, ErrNoLeader) && requiresLeader(ctx) {
			return result, err
		}
		if !sleep(ctx, retryDelay) {
			return result, gaveUp(ctx, err)
		}
	}
}

// Leader returns the key of an election's leader or of a lock's holder, or the zero KeyValue.
// Its create revision is the holder's [Lock.Token].
func (c *Client) Leader(ctx context.Context, name string) (KeyValue, error) {
	q, err := c.queueOf(name)
	if err != nil {
		return KeyValue{}, err
	}
	oldest, err := q.read(ctx, SortAscend, 0)
	return oldest.first(), err
}

// Observe yields the leaders of an election and each new value, beginning with the present one.
// It waits out failures, and may skip a leader that has resigned already. An error ends the sequence.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[KeyValue, error] {
	return func(yield func(KeyValue, error) bool) {
		var latest KeyValue
		isWanted := true
		report := func(kv KeyValue) bool {
			if kv.Key != latest.Key || kv.ModRevision != latest.ModRevision {
				latest, isWanted = kv, yield(kv, nil)
			}
			return isWanted
		}
		q, err := c.queueOf(name)
		for err == nil && isWanted {
			_, err = persist(ctx, func() (any, error) { return nil, q.observeOne(ctx, report) })
		}
		if err != nil {
			yield(KeyValue{}, err)
		}
	}
}

// observeOne reports the values of the present or else the next leader, until that resigns.
func (q queue) observeOne(ctx context.Context, report func(KeyValue) bool) error {
	oldest, err := q.read(ctx, SortAscend, 0)
	leader := oldest.first()
	if err != nil || leader.Exists() && !report(leader) {
		return err
	}
	return q.follow(ctx, WatchRequest{Key: q.prefix, End: PrefixEnd(q.prefix)}, oldest.Revision, func(e Event) bool {
		if !leader.Exists() {
			leader = e.KV
		}
		return e.KV.Key != leader.Key || !e.Deleted && report(e.KV)
	})
}
