package corestone

import (
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func awaitLane(t *testing.T, c *Client, shard int) (lane *conn) {
	tc.Until(t, func() bool { lane = c.router.connFor(shard); return lane != nil })
	return lane
}

func TestACallOutlastsExpiredLoginsOnItsLaneAndAtHome(t *testing.T) {
	ctx, _, c := start(t, tc.Options{Shards: 2, Secure: true})
	shard := c.ShardOf("k")
	// This is what a login leaves behind while authentication is still disabled.
	c.home.current().close()
	for _, conn := range []*conn{awaitLane(t, c, shard), tc.Must(c.home.await(ctx))(t)} {
		conn.logins[shard].Store(loggedIn)
	}
	tc.Must(c.Put(ctx, PutRequest{Key: "k"}))(t)
	tc.Same(t, tc.Must(c.Get(ctx, "k"))(t).Version, 1)
}

func TestARenewalPassesACongestedLane(t *testing.T) {
	ctx, _, c := start(t, tc.Options{Shards: 2})
	lease, lane := tc.Must(c.Grant(ctx, time.Hour))(t), awaitLane(t, c, 1)
	// A caller waits for space for ever.
	tc.Check(t, lane.queue.take(ctx))
	lane.mu.Lock()
	lane.queued++
	lane.mu.Unlock()
	tc.Must(c.renew(ctx, lease, time.Hour))(t)
}
