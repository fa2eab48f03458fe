package corestone

import (
	"context"
	"slices"
)

// A Header says where a response comes from. One from several shards has only the ClusterID.
type Header struct {
	ClusterID, MemberID uint64
	Revision            int64  // the shard's revision when it responded
	Term                uint64 // the shard's Raft term
}

// A KeyValue is one version of a key. Keys may contain any bytes.
type KeyValue struct {
	Key            string
	Value          []byte
	CreateRevision int64
	ModRevision    int64
	Version        int64 // the number of puts since the key was created
	Lease          LeaseID
}

// Exists reports whether kv is a stored key, rather than a missing or deleted one.
func (kv KeyValue) Exists() bool { return kv.CreateRevision != 0 }

// A PutRequest writes a key.
type PutRequest struct {
	Key         string
	Value       []byte
	Lease       LeaseID // the key is deleted when this lease ends; 0 for none
	Previous    bool    // return the version that is replaced
	IgnoreValue bool    // keep the value of the key, which must exist
	IgnoreLease bool    // keep the lease of the key, which must exist
}

// A PutResponse has the revision of a put in its header.
type PutResponse struct {
	Header
	Previous *KeyValue // nil if it was not requested, or the key is new
}

// A DeleteRequest deletes a key or a range of keys.
type DeleteRequest struct {
	Key, End string // as in a RangeRequest
	Previous bool   // return the deleted keys
}

// A DeleteResponse says what was deleted.
type DeleteResponse struct {
	Header
	Deleted  int64
	Previous []KeyValue
}

// A CompactRequest discards history.
type CompactRequest struct {
	Before   Cursor // the oldest revisions that stay readable
	Physical bool   // wait until the older versions have been removed
}

// Get reads one key linearizably. It returns the zero KeyValue if the key does not exist.
func (c *Client) Get(ctx context.Context, key string) (KeyValue, error) {
	r, err := invoke(ctx, c, rangeCall(c.ShardOf(key), RangeRequest{Key: key}), (*decoder).rangeResponse)
	return r.first(), err
}

// Put writes a key.
func (c *Client) Put(ctx context.Context, r PutRequest) (PutResponse, error) {
	return invoke(ctx, c, putCall(c.ShardOf(r.Key), r), (*decoder).putResponse)
}

// Delete deletes keys, atomically in each shard.
func (c *Client) Delete(ctx context.Context, r DeleteRequest) (DeleteResponse, error) {
	first, end := c.shardsOf(r.Key, r.End)
	parts, errs := inShards(first, end, func(shard int) (DeleteResponse, error) {
		return invoke(ctx, c, deleteCall(shard, r), (*decoder).deleteResponse)
	})
	if err := writeError(errs, nil); err != nil {
		return DeleteResponse{}, err
	}
	sum := DeleteResponse{Header: headerOf(parts[0].Header, len(parts))}
	for _, part := range parts {
		sum.Deleted += part.Deleted
		sum.Previous = append(sum.Previous, part.Previous...)
	}
	slices.SortFunc(sum.Previous, byKey)
	return sum, nil
}

// Compact discards history in each shard in which the cursor has a position.
func (c *Client) Compact(ctx context.Context, r CompactRequest) (Header, error) {
	if err := c.checkCursor(r.Before); err != nil {
		return Header{}, err
	}
	headers, errs := inShards(0, c.shards, func(shard int) (Header, error) {
		if c.shards > 1 && r.Before[shard] == 0 {
			return Header{ClusterID: c.site.Load().cluster.id}, ErrCompacted
		}
		return invoke(ctx, c, compactCall(shard, r), (*decoder).header)
	})
	return headerOf(headers[0], c.shards), writeError(errs, ErrCompacted)
}
