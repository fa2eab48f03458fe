package corestone

import (
	"context"

	"corestone.example/corestone/internal/wire"
)

// A ListRequest reads the keys and folders directly under a prefix. A folder stands for all keys that
// agree up to the first delimiter after the prefix.
type ListRequest struct {
	Prefix    string // empty for all keys
	Delimiter string // at most 16 bytes; empty means "/"
	// Keys before Start are left out, and so are those from End on, unless that is empty.
	Start, End string
	Limit      int64 // of keys and folders together; 0 for none

	// These are as in a RangeRequest.
	Revision               int64
	At                     Cursor
	Serializable, KeysOnly bool
}

// A ListResponse is one page of a listing. For the next, set the request's Start to Next and its At to Cursor.
type ListResponse struct {
	Header
	KVs     []KeyValue // in ascending order
	Folders []string   // in ascending order, each with the prefix and the delimiter
	More    bool       // another page follows
	Next    string     // empty unless More is true
	Cursor  Cursor     // the revisions that were read
}

// List reads one level of keys, and skips the keys in its folders. A prefix with a tag is read in one
// shard. Otherwise each shard is read atomically, at its own moment during the call.
func (c *Client) List(ctx context.Context, r ListRequest) (ListResponse, error) {
	level, err := c.gather(ctx, r.asRange(), &r)
	page := ListResponse{Header: level.Header, More: level.More, Cursor: level.Cursor}
	for _, kv := range level.KVs {
		if kv.isFolder() {
			page.Folders = append(page.Folders, kv.Key)
		} else {
			page.KVs = append(page.KVs, kv)
		}
	}
	if page.More && len(level.KVs) > 0 {
		page.Next = level.KVs[len(level.KVs)-1].successor()
	}
	return page, err
}

// asRange returns the range that decides a listing's shards, revisions and limit.
func (r ListRequest) asRange() RangeRequest {
	return RangeRequest{Key: r.Prefix, End: PrefixEnd(r.Prefix), Limit: r.Limit, Revision: r.Revision, At: r.At}
}

func (kv KeyValue) isFolder() bool { return kv.Version == 0 }

// successor returns the first key after an entry of a listing.
func (kv KeyValue) successor() string {
	if kv.isFolder() {
		return PrefixEnd(kv.Key)
	}
	return kv.Key + "\x00"
}

func listCall(shard int, r ListRequest) *call {
	k := newCall(wire.List, read, shard, r.Limit, RangeRequest{Revision: r.Revision, At: r.At}.revisionIn(shard))
	if r.Serializable {
		k.kind = localRead
	}
	k.request = wire.AppendSizes(k.request, len(r.Prefix), len(r.Delimiter), len(r.Start), len(r.End))
	k.request = wire.AppendInts(k.request, wire.Flags(r.Serializable, r.KeysOnly))
	for _, part := range []string{r.Prefix, r.Delimiter, r.Start, r.End} {
		k.request = append(k.request, part...)
	}
	return k
}
