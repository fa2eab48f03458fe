package corestone

import (
	"context"
	"time"
)

// leaderlessMax gives the client the time to find another member before it reports ErrNoLeader.
const leaderlessMax = 2 * time.Second

type requireLeaderKey struct{}

// WithRequireLeader returns a context whose calls fail with [ErrNoLeader] at a member that has no
// leader, instead of waiting or reading stale data. It costs a serializable read one more round
// trip. [Client.Watch] and [Client.KeepAlive] end with that error a few seconds after the client
// has lost the last member that serves them. A write that was lost with its member waits for its result.
func WithRequireLeader(ctx context.Context) context.Context {
	return context.WithValue(ctx, requireLeaderKey{}, true)
}

func requiresLeader(ctx context.Context) bool { return ctx.Value(requireLeaderKey{}) == true }

// withoutRequireLeader is for the requests of an activity that outlasts a short election.
func withoutRequireLeader(ctx context.Context) context.Context {
	return context.WithValue(ctx, requireLeaderKey{}, false)
}

// endWithoutLeader cancels a context once the shards from first to end have not all been served for a while.
func (c *Client) endWithoutLeader(ctx context.Context, cancel context.CancelCauseFunc, first, end int) {
	isServed := func() bool {
		for shard := first; shard < end; shard++ {
			if !c.home.current().serves(shard) {
				return false
			}
		}
		return true
	}
	var overdue <-chan time.Time
	for {
		changed := c.home.state.Load().replaced
		if isServed() {
			overdue = nil
		} else if overdue == nil {
			overdue = time.After(leaderlessMax)
		}
		select {
		case <-changed:
		case <-overdue:
			if overdue = nil; !isServed() {
				cancel(ErrNoLeader)
			}
		case <-ctx.Done():
			return
		}
	}
}
