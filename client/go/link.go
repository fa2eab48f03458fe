package corestone

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// A link keeps a connection to any member, by the rules for clients in docs/format/wire.md.
//
// Invariants:
//   - It leaves a working connection only for a better or a preferred member, or when it is asked to.
//   - A connection takes no more calls by the time that its successor is published.
//   - Only the client's home link moves to another cluster.
type link struct {
	client *Client
	ctx    context.Context
	state  atomic.Pointer[linkState]
	// redirected is the connection that a member has asked for, whose endpoint need not be listed.
	redirected *conn
	// offers has connections to a member that the client prefers.
	offers chan *conn
}

// A linkState is replaced when the connection or its member's health changes.
type linkState struct {
	conn     *conn
	err      error // why there is no connection
	replaced chan struct{}
}

func newLink(ctx context.Context, c *Client) *link {
	l := &link{client: c, ctx: ctx, offers: make(chan *conn)}
	l.state.Store(&linkState{replaced: make(chan struct{})})
	return l
}

func (l *link) publish(conn *conn, err error) {
	close(l.state.Swap(&linkState{conn, err, make(chan struct{})}).replaced)
}

// current returns the connection that takes calls, or nil.
func (l *link) current() *conn {
	if conn := l.state.Load().conn; conn != nil && conn.active.Err() == nil {
		return conn
	}
	return nil
}

// await waits for a connection, unless the cluster refuses the keyspace.
func (l *link) await(ctx context.Context) (*conn, error) {
	for {
		state := l.state.Load()
		if conn := l.current(); conn != nil {
			return conn, nil
		}
		if refusalIn(state.err).Code != 0 {
			return nil, state.err
		}
		select {
		case <-state.replaced:
		case <-l.ctx.Done():
			return nil, context.Cause(l.ctx)
		case <-ctx.Done():
			return nil, gaveUp(ctx, state.err)
		}
	}
}

// maintain runs until the link's context ends. Its first search begins after last.
func (l *link) maintain(last target) {
	var pauses backoff
	for l.ctx.Err() == nil {
		if conn := l.current(); conn != nil {
			last = conn.target
			since := time.Now()
			l.tend(conn)
			// A member may accept connections only to drop or redirect them.
			if time.Since(since) > time.Second {
				pauses = backoff{}
			} else {
				sleep(l.ctx, pauses.next())
			}
		} else if found, err := l.search(last); err == nil {
			l.install(found)
		} else {
			l.publish(nil, err)
			sleep(l.ctx, pauses.next())
		}
	}
	if conn := l.current(); conn != nil {
		conn.retire()
	}
}

func (l *link) search(last target) (*conn, error) {
	if l == l.client.home {
		return l.client.searchAnywhere(last)
	}
	return l.client.newSearch(last).run(l.ctx)
}

// tend returns once the connection has ended or has been replaced.
func (l *link) tend(conn *conn) {
	var pauses backoff
	for wasAiling := false; ; {
		select {
		case <-conn.attention:
		case <-conn.active.Done():
		case found := <-l.offers:
			if found.stay == conn.stay {
				l.install(found)
			}
		case <-l.ctx.Done():
			return
		}
		// SetEndpoints reaches neither the reserve nor a search that is under way.
		if conn != l.redirected && !slices.Contains(*l.client.endpoints.Load(), conn.target.endpoint) {
			conn.retire()
		}
		if conn.active.Err() != nil {
			l.publish(l.current(), nil)
			return
		}
		isAiling := conn.isAiling()
		if isAiling || wasAiling {
			l.publish(conn, nil)
		}
		wasAiling = isAiling
		if to := conn.redirect.Swap(nil); to != nil {
			l.follow(conn, *to)
		} else if isAiling {
			l.improve(conn)
			sleep(conn.active, 2*pauses.next())
		} else {
			pauses = backoff{}
		}
	}
}

func (l *link) follow(old *conn, to string) {
	s := l.client.newSearch(old.target)
	if s.endpoints = l.client.suggested(to); to == "" {
		s.endpoints = []endpoint{old.target.endpoint}
	}
	if found, err := s.run(l.ctx); err == nil {
		l.redirected = found
		l.install(found)
	}
}

// improve moves to a better member, if there is one.
func (l *link) improve(old *conn) {
	wasSilent := old.trouble() == silent
	if wasSilent && l.client.examine(old) == noTrouble {
		return
	}
	found, err := l.search(old.target)
	if err != nil {
		return
	}
	isAbroad := found.stay != old.stay
	isBetter := (isAbroad || found.hello.MemberID != old.hello.MemberID) && found.trouble() < old.trouble()
	if isBetter && !wasSilent && !isAbroad {
		// An election may have ended, which the old member may learn a little later.
		sleep(old.active, tick/4)
		isBetter = found.trouble() < l.client.examine(old)
	}
	switch {
	case isBetter || old.active.Err() != nil:
		old.refreshBeforeMove()
		// The calls at the old member would only time out.
		old.close()
		l.install(found)
	case isAbroad:
		found.stay.end()
	default:
		found.close()
	}
}

func (l *link) install(found *conn) {
	if old := l.current(); old != nil {
		old.refreshBeforeMove()
		old.retire()
	}
	if l == l.client.home {
		s := *l.client.site.Load()
		if s.stay != found.stay {
			s.stay.end()
			s.stay, s.cluster = found.stay, cluster{}
		}
		s.cluster = cluster{found.hello.ClusterID, cmp.Or(found.hello.Identity, s.cluster.identity)}
		s.keyspaceID, s.shards = found.keyspaceID, len(found.cores)
		l.client.site.Store(&s)
	}
	l.publish(found, nil)
}
