package corestone

import (
	"context"
	"math"

	"corestone.example/corestone/internal/wire"
)

// A ClaimRequest takes the first keys under Prefix that have no mark, and puts their marks. A job's mark is
// its key with Marks in place of Prefix. For a queue or a semaphore, use [Session.Take] or [Session.Acquire].
type ClaimRequest struct {
	Prefix, Marks string  // neither may begin with the other; in a sharded keyspace, both need the same tag
	Limit         int     // 0 means 1, and more than 128 mean 128
	Lease         LeaseID // of the marks; the jobs return when it ends
	Value         []byte  // of the marks; up to 1,024 bytes
	Start         string  // the Next of an earlier claim, or empty
}

// A ClaimResponse has the jobs that were taken. Its revision is the create revision of their marks.
type ClaimResponse struct {
	Header
	Jobs []KeyValue
	Next string // where to continue; empty if no job is left to examine
}

// Claim takes jobs, without waiting for any. It may find none and still say where to continue.
func (c *Client) Claim(ctx context.Context, r ClaimRequest) (ClaimResponse, error) {
	response, err := c.Txn(ctx, TxnRequest{Then: []Op{r}})
	if err != nil {
		return ClaimResponse{}, err
	}
	claimed := *response.Responses[0].Claim
	claimed.Header = response.Header
	return claimed, nil
}

func (r ClaimRequest) appendOp(b []byte, shard int) []byte {
	return PutRequest{Key: r.Marks, Value: r.Value, Lease: r.Lease}.appendOp(b, shard)
}

func (r ClaimRequest) appendComputation(b []byte) []byte {
	b = wire.AppendInts(append(b, computeClaim), int64(min(max(r.Limit, 0), math.MaxInt32)))
	b = append(wire.AppendSizes(b, len(r.Prefix)), r.Prefix...)
	return append(wire.AppendSizes(b, len(r.Start)), r.Start...)
}

func isClaim(op Op) bool {
	_, ok := op.(ClaimRequest)
	return ok
}
