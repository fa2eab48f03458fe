package manual

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
)

func TestThePageShowsTheTestedRecipes(t *testing.T) {
	page, source := tc.Must(os.ReadFile("../../../../docs/coordination.md"))(t), tc.Must(os.ReadFile("recipes_test.go"))(t)
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) < 5 {
		t.Errorf("the page has only %d Go recipes", len(blocks))
	}
	for _, block := range blocks {
		if !strings.Contains(string(source), block[1]) {
			t.Errorf("recipes_test.go lacks this block of the page:\n%s", block[1])
		}
	}
}

func TestTheRecipesRun(t *testing.T) {
	ctx, cluster := tc.Context(t), tc.Start(t, tc.Options{Shards: 4})
	client := tc.Must(corestone.Connect(ctx, corestone.Config{Endpoints: cluster.Endpoints(), Keyspace: cluster.Keyspace}))(t)
	defer client.Close()

	t.Run("counter", func(t *testing.T) {
		for visits := range int64(2) {
			tc.Same(t, tc.Must(countVisit(ctx, client, "home"))(t), visits+1)
		}
	})
	t.Run("rate limit", func(t *testing.T) {
		for calls := range 101 {
			tc.Same(t, tc.Must(allow(ctx, client, "ann"))(t), calls < 100)
		}
		// The window ends with its lease.
		tc.Must(client.Revoke(ctx, tc.Must(client.Get(ctx, "rate/ann"))(t).Lease))(t)
		tc.Same(t, tc.Must(allow(ctx, client, "ann"))(t), true)
	})
	t.Run("work queue", func(t *testing.T) {
		session := tc.Must(client.NewSession(ctx, time.Minute))(t)
		for job := range byte(3) {
			tc.Must(client.Enqueue(ctx, "{mail}", []byte{job}))(t)
		}
		working, stop := context.WithCancel(ctx)
		defer stop()
		var tried []byte
		send := func(mail []byte) error {
			if tried = append(tried, mail...); mail[0] == 0 {
				return os.ErrClosed
			} else if mail[0] == 2 {
				stop()
			}
			return nil
		}
		tc.Is(t, work(working, session, send), context.Canceled)
		tc.Check(t, session.Close(ctx))
		tc.Same(t, tried, []byte{0, 1, 2})
		tc.Same(t, string(tc.Must(client.Get(ctx, "{mail}/sent"))(t).Value), "2")
	})
	t.Run("semaphore", func(t *testing.T) {
		session := tc.Must(client.NewSession(ctx, time.Minute))(t)
		tc.Check(t, client.SetPermits(ctx, "exports", 1))
		tc.Is(t, withPermit(ctx, session, func() error { return os.ErrClosed }), os.ErrClosed)
		tc.Check(t, withPermit(ctx, session, func() error { return nil }))
	})
	t.Run("registration", func(t *testing.T) {
		serving, stop := context.WithCancel(ctx)
		defer stop()
		ended := make(chan error, 1)
		go func() { ended <- register(serving, client, "mail", "first") }()
		tc.Until(t, func() bool { return len(ended) > 0 || tc.Must(client.Get(ctx, "services/mail"))(t).Exists() })
		tc.Same(t, fmt.Sprint(register(ctx, client, "mail", "second")), "the name mail is taken")
		stop()
		tc.Is(t, <-ended, context.Canceled)
	})
	t.Run("leader", func(t *testing.T) {
		session := tc.Must(client.NewSessionFor(ctx, "scheduler", time.Hour))(t)
		lock := tc.Must(session.Lock(ctx, "scheduler"))(t)
		deposed, owners := client.Fenced(lock), map[string]string{"a": "ann", "b": "bob", "c": "cy"}
		tc.Check(t, deposed.Raise(ctx))
		tc.Check(t, lock.Unlock(ctx))
		tc.Check(t, assign(ctx, client, session, owners))
		for task, owner := range owners {
			tc.Is(t, tc.ErrorOf(deposed.Put(ctx, corestone.PutRequest{Key: "owners/" + task})), corestone.ErrFenced)
			tc.Same(t, string(tc.Must(client.Get(ctx, "owners/"+task))(t).Value), owner)
		}
	})
}
