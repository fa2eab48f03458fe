package corestone

import (
	"context"
	"slices"
	"sync"
)

// watchWindow is the size of a watch's unread events at which the member pauses it.
const watchWindow = 4 << 20

// A WatchRequest selects the changes of a key or of a range of keys.
type WatchRequest struct {
	Key, End string // as in a RangeRequest
	// After begins with the changes after a cursor, and StartRevision with those of a revision,
	// which needs a range in one shard. Without either, the watch begins now.
	After         Cursor
	StartRevision int64

	Previous          bool // include the version before each change
	ProgressNotify    bool // send a response from time to time while there are no changes
	NoPuts, NoDeletes bool
}

// A WatchResponse has all events of one or more revisions of a shard. Without events, it says
// that all changes up to the header's revision have been delivered.
type WatchResponse struct {
	Header
	Shard  int
	Events []Event
}

// An Event is a put or a deletion.
type Event struct {
	Deleted  bool
	KV       KeyValue  // of a deletion, only Key and ModRevision
	Previous *KeyValue // nil if it was not requested, or is not in the history
}

// A Watch delivers each change once, and those of one shard in order. It resumes by itself after
// a reconnect. One goroutine at a time may call Next, and any the other methods.
//
// The member pauses a watch that has 4 MiB of unread events. The events of one revision come in one
// response, of up to 1 GiB. If the cluster was restored, the watch ends with [ErrCompacted].
//
// A watch of a quiet key keeps its place through compactions, because the client asks for its
// progress regularly. If its member is lost, the watch can resume as long as about the last 5 s of
// history are kept, or 30 s if the keyspace has just been idle.
type Watch struct {
	client  *Client
	request WatchRequest
	ctx     context.Context
	cancel  context.CancelCauseFunc
	changed signal

	mu      sync.Mutex
	feeds   []*feed
	pending int // the feeds that have never been created
	header  Header
	cursor  Cursor
	unread  []*delivery
	err     error         // follows the unread responses
	ready   chan struct{} // nil unless Ready has returned it, and it is open
}

// A delivery is a response that Next has not returned yet.
type delivery struct {
	response WatchResponse
	feed     *feed
	through  int64 // the last revision that it covers
	cost     int64 // in credit
	joined   int64 // the size of the fragments before it, whose credit was returned at once
}

// Watch returns once the watch exists in each of its shards. The watch lasts until the context
// ends or it is closed. While no member can serve it, it waits; see [WithRequireLeader].
func (c *Client) Watch(ctx context.Context, r WatchRequest) (*Watch, error) {
	first, end := c.shardsOf(r.Key, r.End)
	if r.StartRevision != 0 && (end-first > 1 || r.After != nil) {
		return nil, invalid("StartRevision needs a range in one shard, and no cursor; use After alone")
	}
	if r.After == nil {
		r.After = make(Cursor, c.shards)
	} else if err := c.checkCursor(r.After); err != nil {
		return nil, err
	}
	w := &Watch{client: c, request: r, changed: make(signal, 1), pending: end - first, cursor: slices.Clone(r.After)}
	w.ctx, w.cancel = within(ctx, c.ctx)
	for shard := first; shard < end; shard++ {
		f := &feed{watch: w, shard: shard, window: int64(watchWindow / (end - first)), next: r.StartRevision}
		if r.After[shard] > 0 {
			f.next = r.After[shard] + 1
		}
		w.feeds = append(w.feeds, f)
	}
	context.AfterFunc(w.ctx, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.wakeLocked()
	})
	for _, f := range w.feeds {
		go func() { w.fail(f.run()) }()
	}
	if requiresLeader(ctx) {
		go c.endWithoutLeader(w.ctx, w.fail, first, end)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.pending > 0 && w.ctx.Err() == nil {
		w.waitLocked()
	}
	// Programs expect a compaction from Next, whenever it is noticed.
	if _, isCompacted := w.err.(*CompactedError); w.pending > 0 && !isCompacted {
		return nil, causeOf(w.ctx)
	}
	return w, nil
}

func (w *Watch) waitLocked() {
	w.mu.Unlock()
	defer w.mu.Lock()
	select {
	case <-w.changed:
	case <-w.ctx.Done():
	}
}

func (w *Watch) wakeLocked() {
	if w.changed.raise(); w.ready != nil && (len(w.unread) > 0 || w.ctx.Err() != nil) {
		close(w.ready)
		w.ready = nil
	}
}

// Ready returns a channel that is closed once Next would not wait, so that a watch can stand in a select.
// Call it again after each Next.
func (w *Watch) Ready() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ready == nil {
		w.ready = make(chan struct{})
	}
	defer w.wakeLocked()
	return w.ready
}

func (w *Watch) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() == nil {
		w.err = err
		w.cancel(err)
	}
}

// Next waits for the next response. An error is final; after [ErrCompacted], read the keys again.
func (w *Watch) Next() (WatchResponse, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.unread) == 0 && w.ctx.Err() == nil {
		w.waitLocked()
	}
	if len(w.unread) == 0 || w.ctx.Err() != nil && w.err == nil {
		return WatchResponse{}, causeOf(w.ctx)
	}
	d := w.unread[0]
	w.unread[0], w.unread = nil, w.unread[1:]
	w.cursor[d.feed.shard] = d.through
	d.feed.onReadLocked(d)
	return d.response, nil
}

// Header returns the header with which the watch was created.
func (w *Watch) Header() Header {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.header
}

// Cursor covers the responses that Next has returned, so another watch can continue After it.
// In a shard without events, only progress notifications move it. Set ProgressNotify if you store
// cursors, so that compaction does not overtake them.
func (w *Watch) Cursor() Cursor {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.cursor)
}

// RequestProgress asks each shard for a response without events. Ask again if none comes, because
// a request can be lost with its connection.
func (w *Watch) RequestProgress() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.feeds {
		f.requestProgressLocked()
	}
}

// Close ends the watch.
func (w *Watch) Close() { w.cancel(ErrClosed) }
