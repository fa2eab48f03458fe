//go:build linux

package troubles

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	callInterval = 500 * time.Millisecond
	// callTimeout is so long that a server's own timeouts come first.
	callTimeout = 30 * time.Second
)

// A caller begins one operation at intervals, whether or not the earlier calls have ended.
type caller struct {
	name      string
	mu        sync.Mutex
	pending   []time.Time // when each open call began, in order
	succeeded time.Time   // when the last call to succeed began
}

func (w *workload) startCalls(c client) {
	var count atomic.Int64
	w.repeat(c, "put", func(ctx context.Context) error {
		prefix, number := writtenPrefix, count.Add(1)
		// Watching every put would multiply the load.
		if number%4 == 1 {
			prefix = busyPrefix
		}
		key := fmt.Sprint(prefix, c.name, "/", number)
		response, err := c.Put(ctx, key, "")
		if err == nil {
			w.ledger.acknowledge(key, response.Header.Revision)
		}
		return err
	})
	w.repeat(c, "get", func(ctx context.Context) error {
		key, _ := w.ledger.latest()
		response, err := c.Get(ctx, cmp.Or(key, quietKey))
		if err == nil && key != "" && len(response.Kvs) == 0 {
			w.t.Errorf("a read of %s lacks the acknowledged key %s", c.name, key)
		}
		return err
	})
}

// startBurst puts 20 MiB at a member, or as much as can begin in the given time.
func (w *workload) startBurst(m *member, length time.Duration) (wait func()) {
	c := w.clients[slices.IndexFunc(w.clients, func(c client) bool { return c.name == "etcd@"+m.name })]
	var calls sync.WaitGroup
	calls.Go(func() {
		ctx, cancel := context.WithTimeout(w.t.Context(), length+callTimeout)
		defer cancel()
		value := strings.Repeat("x", 1<<20)
		for began, count := time.Now(), 0; count < 20 && time.Since(began) < length; count++ {
			if _, err := c.Put(ctx, application+"/burst", value); err != nil {
				w.journal.record(c.name, "put", err)
			}
		}
	})
	return calls.Wait
}

func (w *workload) repeat(from client, operation string, call func(context.Context) error) {
	c := &caller{name: operation + " of " + from.name}
	w.callers = append(w.callers, c)
	w.workers.Go(func() {
		for w.pace(callInterval/2 + rand.N(callInterval)) {
			began := c.begin()
			w.workers.Go(func() {
				ctx, cancel := context.WithTimeout(w.t.Context(), callTimeout)
				defer cancel()
				err := call(ctx)
				if err != nil {
					w.journal.record(from.name, operation, err)
				}
				c.end(began, err)
			})
		}
	})
}

func (c *caller) begin() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.pending = append(c.pending, now)
	return now
}

func (c *caller) end(began time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = slices.DeleteFunc(c.pending, began.Equal)
	if err == nil {
		c.succeeded = began
	}
}

func (c *caller) checkRecovery(since time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.succeeded.Before(since) || len(c.pending) > 0 && c.pending[0].Before(since) {
		return fmt.Errorf("the %s has not recovered", c.name)
	}
	return nil
}
