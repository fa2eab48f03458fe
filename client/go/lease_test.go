package corestone

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

func TestALocalLeaseThatARestoreHasSplitIsReadAndRenewedInAllShards(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{})
	split := tc.Must(c.PutWithTTL(ctx, PutWithTTLRequest{Key: "0", TTL: time.Hour}))(t).ID
	whole := tc.Must(c.PutWithTTL(ctx, PutWithTTLRequest{Key: "whole", TTL: time.Hour}))(t).ID
	var keys []string
	for number := range 8 {
		keys = append(keys, fmt.Sprint(number))
		tc.Must(c.Put(ctx, PutRequest{Key: keys[number], Lease: split}))(t)
	}
	backup := filepath.Join(t.TempDir(), "backup")
	cluster.Ensure("snapshot save " + backup)
	cluster.Ensure("keyspace restore wide " + backup + " --shards=4")
	cluster.Keyspace = "wide"
	c = open(t, configOf(cluster))
	tc.Same(t, tc.Must(c.LeaseStatus(ctx, LeaseStatusRequest{ID: split, Keys: true}))(t).Keys, keys)
	renewed := tc.Must(c.Renew(ctx, split))(t)
	tc.Same(t, renewed.home, nil)
	// Later renewals of a lease that one shard has do not wait for the others.
	tc.Same(t, *tc.Must(c.Renew(ctx, whole))(t).home, c.ShardOf("whole"))
	// A keeper is not misled by the only shard that is left.
	for shard := range 3 {
		tc.Must(c.revokeIn(ctx, shard, split))(t)
	}
	tc.Is(t, tc.ErrorOf(c.renew(ctx, renewed, patience)), ErrLeaseNotFound)
	tc.Must(c.Revoke(ctx, split))(t)
	tc.Is(t, tc.ErrorOf(c.Renew(ctx, split)), ErrLeaseNotFound)
}

func TestALocalLeaseWaitsForItsSlowestShard(t *testing.T) {
	ask := func(errs ...error) ([]int, error) {
		var quick sync.WaitGroup
		quick.Add(len(errs) - 1)
		lease := Lease{ID: localMark << localRandomBits}
		return inShardsOfLease(t.Context(), &Client{shards: len(errs)}, lease, func(ctx context.Context, shard int) (int, error) {
			if shard > 0 {
				defer quick.Done()
			} else if quick.Wait(); ctx.Err() != nil {
				return shard, ctx.Err()
			}
			return shard, errs[shard]
		})
	}
	failure := context.DeadlineExceeded
	tc.Same(t, tc.Must(ask(nil, nil, nil))(t), []int{0, 1, 2})
	tc.Is(t, tc.ErrorOf(ask(failure, nil, nil)), failure)
	tc.Is(t, tc.ErrorOf(ask(ErrLeaseNotFound, nil, nil)), ErrLeaseNotFound)
	tc.Same(t, tc.Must(ask(failure, ErrLeaseNotFound, nil))(t), []int{2})
	tc.Is(t, tc.ErrorOf(ask(failure, ErrLeaseNotFound, ErrLeaseNotFound)), failure)
}
