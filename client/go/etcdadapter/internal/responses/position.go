package responses

import (
	"cmp"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A Position follows the responses of one watch, and checks that it is safe to resume after each header.
// etcd breaks that rule only for a watch that is more than 1,000 of its own revisions behind.
type Position struct {
	next int64
	// promised is the highest header of a response with events or of an empty one.
	promised int64
}

// Open notes that the watch begins, or begins again, at a revision, or now for 0. Earlier headers still count.
func (p *Position) Open(from int64) { p.next = from }

// Next returns the revision at which etcd's client would resume the watch.
func (p *Position) Next() int64 { return p.next }

// Advance takes a response whose fragments are joined. It returns an error if that or an earlier header is wrong.
func (p *Position) Advance(response *clientv3.WatchResponse) error {
	header, events, promised := response.Header.GetRevision(), response.Events, p.promised
	switch {
	case response.Err() != nil:
		return nil
	case response.Created:
		// This header is the store's revision, and history may follow it.
		p.next = cmp.Or(p.next, header)
		return nil
	case len(events) == 0:
		p.next, p.promised = header+1, max(promised, header)
		return nil
	}
	first, last := events[0].Kv.ModRevision, events[len(events)-1].Kv.ModRevision
	p.next, p.promised = last+1, max(promised, header)
	if first <= promised {
		return fmt.Errorf("a header was ahead of the events: an event of revision %d came after the header %d", first, promised)
	}
	if header < last {
		return fmt.Errorf("a header was behind the events: an event of revision %d came with the header %d", last, header)
	}
	return nil
}
