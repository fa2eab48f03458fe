package corestone

import (
	"context"
	"errors"
	"math"
	"time"

	"corestone.example/corestone/internal/wire"
)

// Silence is counted in ticks, so that a pause of this process does not look like it.
const (
	tick        = 500 * time.Millisecond
	probeTicks  = 2
	silentTicks = 2
	deadTicks   = 14
)

// What a member says about a shard. Higher values mean that it is impaired.
const (
	serving = iota
	noLeader
	learner
)

// A trouble says how badly a member serves. Less is better.
type trouble int

const (
	noTrouble trouble = 0
	silent    trouble = math.MaxInt
)

// A health is what a connection shows about its member. A published one does not change.
type health struct {
	conditions []byte // by shard
	badReports int    // in a row; a single one may only show an election that is about to end
	isSilent   bool
}

func (h health) after(conditions []byte) *health {
	next := &health{conditions: conditions}
	if next.trouble() != noTrouble {
		next.badReports = h.badReports + 1
	}
	return next
}

// trouble ranks a voter without a leader above a learner, because it serves once there is one.
func (h health) trouble() (sum trouble) {
	if h.isSilent {
		return silent
	}
	for _, condition := range h.conditions {
		if condition == learner {
			sum += 2
		} else if condition != serving {
			sum++
		}
	}
	return sum
}

func (c *conn) trouble() trouble { return c.health.Load().trouble() }

// isAiling reports whether the member's trouble has lasted long enough to act on it.
func (c *conn) isAiling() bool {
	h := c.health.Load()
	return h.isSilent || h.badReports > 1
}

// serves reports whether c, which may be nil, is fit for a shard's calls.
func (c *conn) serves(shard int) bool {
	if c == nil || c.active.Err() != nil {
		return false
	}
	h := c.health.Load()
	return !h.isSilent && (h.badReports < 2 || h.conditions[shard] == serving)
}

// probe returns the member's condition for each shard.
func (c *conn) probe(ctx context.Context) ([]byte, error) {
	return ask(ctx, c, newCall(wire.Conditions, control, noShard), func(d *decoder) []byte {
		return d.reports(c.stay.epochs[:len(c.cores)])
	})
}

// monitor keeps the health current, and closes a connection that is dead or has no more work.
func (c *conn) monitor() {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	reports := make(chan []byte, 1)
	isProbing, ticks, probes := false, 0, 0
	for {
		h := *c.health.Load()
		select {
		case <-c.open.Done():
			return
		case conditions := <-reports:
			isProbing, ticks = false, 0
			c.health.Store(h.after(conditions))
		case <-ticker.C:
			if ticks++; c.received.Swap(false) && isProbing {
				ticks = 0
			}
			switch {
			case c.isDrained():
				c.close()
			case ticks >= deadTicks:
				c.fail(errors.New("the member does not respond"))
			case isProbing:
				h.isSilent = ticks >= silentTicks
				c.health.Store(&h)
			case ticks >= probeTicks || h.badReports > 0:
				isProbing, ticks, probes = true, 0, probes+1
				c.refreshWithProbe(probes)
				go c.report(reports)
			}
		}
		c.attention.raise()
	}
}

func (c *conn) report(reports chan<- []byte) {
	if conditions, err := c.probe(c.open); err == nil {
		reports <- conditions
	} else {
		c.retire()
	}
}
