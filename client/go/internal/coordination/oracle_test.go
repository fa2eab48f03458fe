package coordination

import (
	"slices"
	"sync"
	"testing"
	"time"
)

const (
	ttl          = 10 * time.Second
	recoveryMax  = 5 * time.Second
	lagMax       = time.Second
	pollInterval = 100 * time.Millisecond
)

// An oracle keeps the time limits. Each writer, cache, observer and lock is a subject with a number
// that rises. It must reach an expected number within lagMax, or within recoveryMax of the latest
// fault or repair.
type oracle struct {
	t     *testing.T
	began time.Time

	mu           sync.Mutex
	disturbances []time.Time
	reached      map[string]int64
	open         []expectation
	expected     int
}

type expectation struct {
	subject string
	number  int64
	since   time.Time
	extra   time.Duration
}

func (o *oracle) trace(format string, args ...any) {
	o.t.Logf("%6.2f "+format, append([]any{time.Since(o.began).Seconds()}, args...)...)
}

func (o *oracle) require(ok bool, format string, args ...any) {
	if !ok {
		o.trace("VIOLATION: "+format, args...)
		o.t.Fail()
	}
}

// disturb records a fault or a repair. Nothing is late before the first call.
func (o *oracle) disturb(what string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.trace("== %s", what)
	o.disturbances = append(o.disturbances, time.Now())
}

func (o *oracle) expect(subject string, number int64, extra time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.expected++; o.reached[subject] < number {
		o.open = append(o.open, expectation{subject, number, time.Now(), extra})
	}
}

// reach returns the subject's previous number.
func (o *oracle) reach(subject string, number int64) (before int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open = slices.DeleteFunc(o.open, func(e expectation) bool {
		isMet := e.subject == subject && e.number <= number
		o.require(!isMet || !o.isOverdue(e), "%s reached %d after %v", subject, e.number, time.Since(e.since))
		return isMet
	})
	before, o.reached[subject] = o.reached[subject], number
	return before
}

func (o *oracle) isOverdue(e expectation) bool {
	usual := e.since.Add(e.extra + lagMax)
	for i, at := range slices.Backward(o.disturbances) {
		if at.Before(usual) || i == 0 {
			return time.Now().After(usual) && time.Since(at) > recoveryMax
		}
	}
	return false
}

// conclude waits until each present expectation is met or overdue.
func (o *oracle) conclude() {
	end := time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	for slices.ContainsFunc(o.open, func(e expectation) bool { return e.since.Before(end) && !o.isOverdue(e) }) {
		o.mu.Unlock()
		time.Sleep(pollInterval)
		o.mu.Lock()
	}
	for _, e := range o.open {
		o.require(!o.isOverdue(e), "%s still lacks %d", e.subject, e.number)
	}
	o.trace("%d expectations were checked", o.expected)
}
