package corestone

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"corestone.example/corestone/internal/wire"
)

const (
	// joinedSizeMax bounds a feed's unread fragments, which no window holds back.
	joinedSizeMax = 1 << 30
	// passwordPatience is how long a watch waits for Config.Credentials to learn of a changed password.
	passwordPatience = time.Minute
)

// A feed is the part of a watch in one shard. It outlives connections.
//
// Invariants:
//   - It resumes after the last revision that it has queued, and only in the same history.
//   - The member's credit, the credit that is owed and the unread events add up to the window.
type feed struct {
	watch  *Watch
	shard  int
	window int64
	gap    *CompactedError // the latest that does not concern this feed

	// The watch's mutex guards the rest.
	next         int64 // the first revision that is not queued; 0 until "now" is known
	isCreated    bool
	current      *attachment
	unread, owed int64
	joined       int64     // of the unread responses
	progress     *delivery // the last unread response, if it has no events
}

// An attachment is a feed's time on one connection.
type attachment struct {
	feed  *feed
	conn  *conn
	id    uint64
	ended chan error

	turn      int // which probes refresh it
	requester requester
	refreshed signal
	idleness  idleness

	// The fragments of a revision that is not complete yet, and their size.
	fragments []Event
	joined    int64
}

// run returns the error that ends the watch.
func (f *feed) run() error {
	w, c := f.watch, f.watch.client
	f.gap = c.histories[f.shard].join(c.site.Load().stay)
	defer c.histories[f.shard].leave()
	ctx, pauses, hasLoggedIn, acceptedAt := w.ctx, backoff{}, false, time.Now()
	for {
		conn, err := c.home.await(ctx)
		if err != nil {
			return err
		}
		since := time.Now()
		err = f.follow(ctx, conn)
		if time.Since(since) > time.Second {
			pauses, hasLoggedIn = backoff{}, false
		}
		isRefused := errors.Is(err, errAuthFailed)
		if !isRefused {
			acceptedAt = time.Now()
		}
		w.mu.Lock()
		isCreated := f.isCreated
		w.mu.Unlock()
		if isCreated && ctx == w.ctx {
			ctx = withoutRequireLeader(ctx)
		}
		switch {
		case c.config.hasCredentials() && isLoginExpired(err) && !hasLoggedIn:
			hasLoggedIn = true
			conn.retire()
		case isRefused && isCreated && c.config.Credentials != nil && time.Since(acceptedAt) < passwordPatience:
			// Each attempt costs the member a hash.
			sleep(ctx, 4*pauses.next())
		case !isTransient(err), errors.Is(err, ErrNoLeader) && requiresLeader(ctx), errors.Is(err, errTooMany) && !isCreated:
			return err
		case !sleep(ctx, pauses.next()):
			return causeOf(ctx)
		}
	}
}

// follow runs the feed on one connection, until either ends.
func (f *feed) follow(ctx context.Context, conn *conn) error {
	if _, err := conn.prepare(ctx, f.shard, localRead); err != nil {
		return err
	}
	gap, err := f.watch.client.histories[f.shard].prove(ctx, conn)
	if err != nil {
		return err
	}
	a, err := f.attach(conn, gap)
	if err != nil {
		return err
	}
	select {
	case err = <-a.ended:
	case <-conn.active.Done():
		conn.refreshBeforeMove()
		err = errLost
	case <-ctx.Done():
		err = causeOf(ctx)
	}
	f.watch.mu.Lock()
	defer f.watch.mu.Unlock()
	f.current = nil
	conn.sendToWatch(a.id, wire.WatchCancel, nil)
	return err
}

func (f *feed) attach(conn *conn, gap *CompactedError) (a *attachment, err error) {
	f.watch.mu.Lock()
	defer f.watch.mu.Unlock()
	if gap != f.gap && f.next != 0 {
		return nil, gap
	}
	credit := f.window - f.unread
	f.gap, f.owed = gap, min(credit, 0)
	a = &attachment{feed: f, conn: conn, ended: make(chan error, 1), turn: rand.N(probesPerIdleRefresh)}
	if a.id, err = conn.openWatch(a, f.shard, f.watch.request.appendBody(nil, f.next, max(credit, 0))); err == nil {
		f.current = a
	}
	return a, err
}

// receive runs on the connection's reader, so it never waits for the watch's user.
func (a *attachment) receive(m wire.Message) {
	f, w, d := a.feed, a.feed.watch, a.conn.decoder(m.Body)
	next := &delivery{feed: f}
	var err error
	switch m.Opcode {
	case wire.WatchCreated, wire.WatchProgressed:
		next.response.Header = d.header()
	case wire.WatchEvents, wire.WatchFragment:
		// The header and the count of events are free.
		next.response, next.cost = d.watchEvents(), int64(len(m.Body)-headerSize-4)
	case wire.WatchCanceled:
		err = d.watchCanceled(f.shard)
	case wire.Error:
		err = d.refusal()
	default:
		d.Require(false, "a watch has received another kind of response")
	}
	err = cmp.Or(d.Finish(), err)

	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case f.current != a || w.ctx.Err() != nil:
		return
	case err != nil:
	case !w.client.histories[f.shard].observe(a.conn, next.response.Header):
		err = errLost
	case m.Opcode == wire.WatchCreated:
		f.onCreatedLocked(next.response.Header)
	case m.Opcode == wire.WatchFragment:
		err = a.keepLocked(next)
	case m.Opcode == wire.WatchEvents && len(a.fragments) > 0:
		next.response.Events, next.joined = append(a.fragments, next.response.Events...), a.joined
		a.fragments, a.joined = nil, 0
		err = f.queueLocked(next)
	case m.Opcode == wire.WatchProgressed:
		err = a.onProgressLocked(next)
	case len(next.response.Events) > 0:
		err = f.queueLocked(next)
	}
	if err != nil {
		f.current = nil
		a.ended <- err
	}
	w.wakeLocked()
}

// keepLocked returns a fragment's credit at once, because its revision may exceed the window.
func (a *attachment) keepLocked(fragment *delivery) error {
	a.fragments, a.joined = append(a.fragments, fragment.response.Events...), a.joined+fragment.cost
	if a.feed.joined+a.joined > joinedSizeMax && len(a.fragments) > 0 {
		const reason = "corestone: the unread events of large revisions exceed 1 GiB; read the keys again"
		return &CompactedError{a.feed.shard, a.fragments[0].KV.ModRevision + 1, reason}
	}
	a.conn.sendToWatch(a.id, wire.WatchCredit, wire.AppendInts(nil, fragment.cost))
	return nil
}

func (f *feed) onCreatedLocked(h Header) {
	if w := f.watch; !f.isCreated {
		f.isCreated, f.next = true, cmp.Or(f.next, h.Revision+1)
		// Revision 1 has no events, and a cursor of 0 would mean "now".
		w.header, w.cursor[f.shard] = headerOf(h, len(w.feeds)), max(f.next-1, 1)
		w.pending--
	}
}

func (f *feed) queueLocked(d *delivery) error {
	d.response.Shard = f.shard
	if events := d.response.Events; len(events) > 0 {
		d.through = events[len(events)-1].KV.ModRevision
		if first := events[0].KV.ModRevision; first < f.next || d.through < first {
			return wire.Malformed("a watch's events are out of order")
		}
		f.next, f.unread, f.joined, f.progress = d.through+1, f.unread+d.cost, f.joined+d.joined, nil
	} else {
		d.through = max(f.next-1, d.response.Revision)
		f.next = d.through + 1
		// Credit does not bound these, so a newer one replaces an unread one.
		if f.progress != nil {
			*f.progress = *d
			return nil
		}
		f.progress = d
	}
	f.watch.unread = append(f.watch.unread, d)
	return nil
}

func (f *feed) onReadLocked(d *delivery) {
	if f.progress == d {
		f.progress = nil
	}
	f.unread, f.owed, f.joined = f.unread-d.cost, f.owed+d.cost, f.joined-d.joined
	if a := f.current; a != nil && f.owed >= f.window/4 {
		a.conn.sendToWatch(a.id, wire.WatchCredit, wire.AppendInts(nil, f.owed))
		f.owed = 0
	}
}

func (f *feed) requestProgressLocked() {
	if a := f.current; a != nil {
		a.requester = askedByProgram
		a.conn.sendToWatch(a.id, wire.WatchProgress, nil)
	}
}
