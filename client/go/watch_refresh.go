package corestone

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"corestone.example/corestone/internal/wire"
)

// A watch resumes after its last message, which for a quiet key would be older than any retention. So the
// client refreshes it, by asking for its progress. The program does not get those responses.
const (
	// Each watch is refreshed with one of this many probes.
	probesPerRefresh = 5
	// The same while the keyspace is idle. Each refresh wakes it at the member.
	probesPerIdleRefresh = 6 * probesPerRefresh
	// A keyspace is idle once this many refreshes in a row have found no new revision. One is not enough,
	// because a member that is briefly cut off has none either.
	refreshesUntilIdle = probesPerIdleRefresh / probesPerRefresh
	// A watch that is behind gets no response, so a move waits only this long.
	refreshTimeout = tick / 2
)

// A requester is the source of a watch's pending progress request.
type requester int

const (
	notAsked requester = iota
	askedByProgram
	askedByClient
)

// An idleness is what the refreshes of one attachment have found.
type idleness struct {
	revision int64
	repeats  atomic.Int64
}

func (i *idleness) onRefreshedLocked(revision int64) {
	if revision == i.revision {
		i.repeats.Add(1)
	} else {
		i.revision = revision
		i.repeats.Store(0)
	}
}

func (i *idleness) isIdle() bool { return i.repeats.Load() >= refreshesUntilIdle }

func (c *conn) attachments() []*attachment {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.watches))
}

// refreshWithProbe refreshes the watches whose turn the probe with this number is.
func (c *conn) refreshWithProbe(probe int) {
	for _, a := range c.attachments() {
		if a.isDue(probe) {
			a.refresh()
		}
	}
}

func (a *attachment) isDue(probe int) bool {
	if a.idleness.isIdle() {
		return (probe+a.turn)%probesPerIdleRefresh == 0
	}
	return (probe+a.turn)%probesPerRefresh == 0
}

// refreshBeforeMove waits briefly until all watches are refreshed. None may move before that, because
// the proof of the next member's history covers only what has been received.
func (c *conn) refreshBeforeMove() {
	c.lastRefresh.Do(func() {
		attachments := c.attachments()
		if len(attachments) == 0 || c.health.Load().isSilent {
			return
		}
		ctx, cancel := context.WithTimeout(c.open, refreshTimeout)
		defer cancel()
		var pending []signal
		for _, a := range attachments {
			pending = append(pending, a.refresh())
		}
		for _, refreshed := range pending {
			select {
			case <-refreshed:
			case <-ctx.Done():
			}
		}
	})
}

// refresh returns a signal that the next notice raises. A member may merge two notices, so a request of
// the program stands for both.
func (a *attachment) refresh() signal {
	a.feed.watch.mu.Lock()
	defer a.feed.watch.mu.Unlock()
	if a.refreshed = make(signal, 1); a.requester != askedByProgram {
		a.requester = askedByClient
		a.conn.sendToWatch(a.id, wire.WatchProgress, nil)
	}
	return a.refreshed
}

func (a *attachment) onProgressLocked(notice *delivery) error {
	f := a.feed
	isShown := a.requester != askedByClient
	// A slow member may owe several notices. Only a periodic one can come without a request.
	if isShown || f.watch.request.ProgressNotify {
		a.requester = notAsked
	}
	if a.refreshed.raise(); isShown {
		return f.queueLocked(notice)
	}
	a.idleness.onRefreshedLocked(notice.response.Revision)
	// This stops one short, because a watch that starts in the future gets no notices.
	f.next = max(f.next, notice.response.Revision)
	return nil
}
