package manual

import (
	"context"
	"errors"
	"fmt"
	"time"

	"corestone.example/corestone"
)

// These are the Go recipes of docs/coordination.md.

func countVisit(ctx context.Context, client *corestone.Client, page string) (int64, error) {
	response, err := client.Add(ctx, corestone.AddRequest{Key: "visits/" + page, Delta: 1})
	return response.Sum, err
}

// allow admits 100 calls of a user in the minute that begins with the first.
func allow(ctx context.Context, client *corestone.Client, user string) (bool, error) {
	key := "rate/" + user
	_, err := client.Txn(ctx, corestone.TxnRequest{
		If:   []corestone.Compare{{Key: key, Field: corestone.FieldLease, Number: 0}},
		Then: []corestone.Op{corestone.PutWithTTLRequest{Key: key, Value: []byte("1"), TTL: time.Minute}},
		Else: []corestone.Op{corestone.AddRequest{Key: key, Delta: 1, Bounds: &corestone.Bounds{Max: 100}}},
	})
	if errors.Is(err, corestone.ErrOutOfBounds) {
		return false, nil
	}
	return err == nil, err
}

func enqueue(ctx context.Context, client *corestone.Client, job []byte) error {
	_, err := client.Append(ctx, corestone.AppendRequest{Prefix: "{jobs}/", Value: job})
	return err
}

// claim takes up to 10 of the oldest jobs. It gets none if another consumer was faster.
func claim(ctx context.Context, client *corestone.Client) ([]corestone.KeyValue, error) {
	oldest, err := client.List(ctx, corestone.ListRequest{Prefix: "{jobs}/", Limit: 10, KeysOnly: true})
	if err != nil || len(oldest.KVs) == 0 {
		return nil, err
	}
	last := oldest.KVs[len(oldest.KVs)-1].Key
	claimed, err := client.Delete(ctx, corestone.DeleteRequest{Key: "{jobs}/", End: last + "\x00", Previous: true})
	return claimed.Previous, err
}

// register keeps a name until the context ends or the lease is lost.
func register(ctx context.Context, client *corestone.Client, name, address string) error {
	request := corestone.PutWithTTLRequest{Key: "services/" + name, Value: []byte(address), TTL: 10 * time.Second}
	lease, created, err := client.PutWithTTLIfAbsent(ctx, request)
	if err != nil {
		return err
	}
	if !created {
		return fmt.Errorf("the name %s is taken", name)
	}
	return client.KeepAlive(ctx, lease, nil)
}

// assign waits to lead, and then writes keys of any shard. It fails with ErrFenced if it was deposed.
func assign(ctx context.Context, client *corestone.Client, session *corestone.Session, owners map[string]string) error {
	lock, err := session.Lock(ctx, "scheduler")
	if err != nil {
		return err
	}
	defer lock.Unlock(ctx)
	fenced := client.Fenced(lock)
	// After this, no shard accepts a fenced write of an earlier leader.
	if err := fenced.Raise(ctx); err != nil {
		return err
	}
	for task, owner := range owners {
		if _, err := fenced.Put(ctx, corestone.PutRequest{Key: "owners/" + task, Value: []byte(owner)}); err != nil {
			return err
		}
	}
	return nil
}
