package corestone

import (
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/zeebo/xxh3"
)

const noShard = -1

// A Cursor has one revision for each shard, because each shard counts its own. A 0 means that it
// has no position in that shard. In an unsharded keyspace, it is Cursor{revision}.
type Cursor []int64

// Shards returns the number of the keyspace's shards, which never changes.
func (c *Client) Shards() int { return c.shards }

// ShardOf returns the shard of a key. The key's tag decides, which is the text between its first
// { and the next }. If it has no tag or an empty one, the whole key decides.
func (c *Client) ShardOf(key string) int {
	if c.shards == 1 {
		return 0
	}
	if tag, _ := tagOf(key); tag != "" {
		key = tag
	}
	return int(xxh3.HashString(key) % uint64(c.shards))
}

// tagOf returns a key's tag, and the key up to and including the closing brace.
func tagOf(key string) (tag, prefix string) {
	_, rest, _ := strings.Cut(key, "{")
	tag, rest, closed := strings.Cut(rest, "}")
	if !closed {
		return "", ""
	}
	return tag, key[:len(key)-len(rest)]
}

// shardsOf returns the shards that can have keys of a range, which are one or all.
func (c *Client) shardsOf(key, rangeEnd string) (first, end int) {
	if c.shards > 1 && rangeEnd != "" {
		if tag, prefix := tagOf(key); tag == "" || rangeEnd == noEnd || rangeEnd > PrefixEnd(prefix) {
			return 0, c.shards
		}
	}
	first = c.ShardOf(key)
	return first, first + 1
}

func (c *Client) checkCursor(cursor Cursor) error {
	if len(cursor) != c.shards {
		return invalid("the cursor has %d revisions, but the keyspace has %d shards", len(cursor), c.shards)
	}
	return nil
}

// inShards calls f for the shards from first to end at the same time.
func inShards[T any](first, end int, f func(shard int) (T, error)) ([]T, []error) {
	results, errs := make([]T, end-first), make([]error, end-first)
	var others sync.WaitGroup
	for i := 1; i < len(results); i++ {
		others.Go(func() { results[i], errs[i] = f(first + i) })
	}
	results[0], errs[0] = f(first)
	others.Wait()
	return results, errs
}

// all returns the results of all shards, or the first error.
func all[T any](results []T, errs []error) ([]T, error) {
	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return results, nil
}

// writeError combines the outcomes of a write in several shards. A shard may refuse with
// doneBefore, which counts only if all do so. That lets a caller finish a write that partly failed.
func writeError(errs []error, doneBefore error) error {
	var failure error
	succeeded := 0
	for _, err := range errs {
		if err == nil {
			succeeded++
		} else if !errors.Is(err, doneBefore) && !errors.Is(failure, ErrOutcomeUnknown) {
			failure = err
		}
	}
	switch {
	case failure == nil && succeeded == 0:
		return errs[0]
	case failure == nil || succeeded == 0:
		return failure
	case !errors.Is(failure, ErrOutcomeUnknown):
		failure = outcomeUnknown(failure)
	}
	return fmt.Errorf("corestone: the write succeeded in only %d of %d shards; repeat it to finish: %w",
		succeeded, len(errs), failure)
}

// headerOf returns a shard's header as that of a response from count shards.
func headerOf(h Header, count int) Header {
	if count > 1 {
		return Header{ClusterID: h.ClusterID}
	}
	return h
}
