package corestone

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// driftObservation is the least time for which a member must serve before a client returns to it.
const driftObservation = time.Minute

// drift takes the client back to a member that it prefers, so that a fleet spreads out again after a
// failure or a rolling restart. The calls on the old connection finish there.
func (c *Client) drift(observation time.Duration) {
	upToTwice := func(d time.Duration) time.Duration { return d + rand.N(d) }
	for sleep(c.ctx, upToTwice(observation/4)) {
		old := c.home.current()
		if old == nil {
			continue
		}
		if found := c.findPreferred(old); found != nil && !c.offer(old, found, upToTwice(observation)) {
			found.close()
		}
	}
}

// findPreferred returns the first member that serves, if the client's order has it before the one in use.
func (c *Client) findPreferred(old *conn) *conn {
	endpoints := *c.endpoints.Load()
	for _, e := range endpoints[:slices.Index(endpoints, old.target.endpoint)+1] {
		targets, _ := c.resolve(old.active, e)
		for _, t := range targets {
			if t == old.target {
				return nil
			}
			found, err := c.dial(old.active, t, *c.site.Load())
			if err != nil {
				continue
			}
			isSame := found.hello.MemberID == old.hello.MemberID
			if !isSame && found.trouble() == noTrouble {
				return found
			}
			if found.close(); isSame {
				return nil
			}
		}
	}
	return nil
}

// offer hands a connection to the home link once its member has served at every probe for a while.
func (c *Client) offer(old, found *conn, observation time.Duration) bool {
	for until := time.Now().Add(observation); time.Now().Before(until); {
		select {
		case <-found.attention:
		case <-found.active.Done():
		case <-old.active.Done():
		}
		if found.active.Err() != nil || old.active.Err() != nil || found.trouble() != noTrouble {
			return false
		}
	}
	ctx, cancel := context.WithTimeout(old.active, stepTimeout)
	defer cancel()
	if _, err := found.logIn(ctx, 0); err != nil {
		return false
	}
	select {
	case c.home.offers <- found:
		return true
	case <-ctx.Done():
		return false
	}
}
