package manual

import (
	"context"
	"errors"
	"fmt"
	"log"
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

// work sends the mails of a queue, to which producers add with client.Enqueue(ctx, "{mail}", mail).
// Close the session after it returns, so that the last job gets finished.
func work(ctx context.Context, session *corestone.Session, send func([]byte) error) error {
	consumer := session.Consumer("{mail}", corestone.Retries{Attempts: 10})
	for {
		job, err := consumer.Take(ctx)
		if err != nil {
			return err
		}
		switch failure := send(job.Value); {
		case failure == nil:
			err = job.Finish(ctx, corestone.AddRequest{Key: "{mail}/sent", Delta: 1})
		case ctx.Err() != nil:
			err = errors.Join(failure, job.Release(ctx))
		default:
			log.Printf("cannot send %q: %v", job.FirstKey(), failure)
			err = job.Fail(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// withPermit runs an export, but only as many at a time as client.SetPermits(ctx, "exports", 4) allows.
func withPermit(ctx context.Context, session *corestone.Session, export func() error) error {
	permit, err := session.Acquire(ctx, "exports")
	if err != nil {
		return err
	}
	return errors.Join(export(), permit.Release(ctx))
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
