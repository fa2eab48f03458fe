//go:build linux

package troubles

import (
	"sync/atomic"
	"testing"
	"time"
)

// A process that waits for half an election timeout can cause an election.
const starvationLimit = 500 * time.Millisecond

// measureStarvation returns a function that reports the longest time for which the machine did not run the test.
func measureStarvation(t *testing.T) func() time.Duration {
	const interval = 100 * time.Millisecond
	var longest atomic.Int64
	go func() {
		for t.Context().Err() == nil {
			due := time.Now().Add(interval)
			time.Sleep(interval)
			longest.Store(max(longest.Load(), int64(time.Since(due))))
		}
	}()
	return func() time.Duration { return time.Duration(longest.Load()) }
}
