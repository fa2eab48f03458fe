package corestone

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"github.com/anishathalye/porcupine"
)

var kills = flag.Int("kills", 2, "the number of leaders that the test of linearizability kills")

// A register is the state of a key. The version shows a write that was applied twice.
type register struct {
	value   string
	version int64
}

// An operation reads a key, and then writes it unless value is empty or a guard is false.
type operation struct {
	value     string
	guard     *int64 // the version that the key must have
	found     register
	isUnknown bool
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) {
		before, op := state.(register), input.(operation)
		if op.value != "" && (op.guard == nil || *op.guard == before.version) {
			state = register{op.value, before.version + 1}
		}
		return op.isUnknown || op.found == before, state
	},
}

func (op *operation) run(ctx context.Context, c *Client, key string) (err error) {
	var kv KeyValue
	switch put := (PutRequest{Key: key, Value: []byte(op.value), Previous: true}); {
	case op.value == "":
		kv, err = c.Get(ctx, key)
	case op.guard == nil:
		var r PutResponse
		if r, err = c.Put(ctx, put); r.Previous != nil {
			kv = *r.Previous
		}
	default:
		var r TxnResponse
		read, guard := RangeRequest{Key: key}, Compare{Key: key, Field: FieldVersion, Number: *op.guard}
		if r, err = c.Txn(ctx, TxnRequest{If: []Compare{guard}, Then: []Op{read, put}, Else: []Op{read}}); err == nil {
			kv = r.Responses[0].Range.first()
		}
	}
	op.found, op.isUnknown = register{string(kv.Value), kv.Version}, errors.Is(err, ErrOutcomeUnknown)
	return err
}

// A recording has the operations on each key.
type recording struct {
	clock, writes atomic.Int64
	// failures replace the keys, because many unknown outcomes on one key make the check slow.
	failures  atomic.Int64
	mu        sync.Mutex
	histories map[string][]porcupine.Operation
}

// record leaves out an operation that has certainly failed, so its effect would be a violation.
func (r *recording) record(ctx context.Context, c *Client, key string, op operation) (operation, error) {
	entry := porcupine.Operation{Call: r.clock.Add(1)}
	err := op.run(ctx, c, key)
	if entry.Input, entry.Return = op, r.clock.Add(1); op.isUnknown {
		entry.Return = math.MaxInt64
	}
	if err == nil || op.isUnknown {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.histories[key] = append(r.histories[key], entry)
	}
	return op, err
}

func (r *recording) work(ctx context.Context, c *Client) {
	for ctx.Err() == nil {
		key := fmt.Sprint(r.failures.Load()/8, "/", rand.IntN(8))
		read, _ := r.record(ctx, c, key, operation{})
		guard := []*int64{nil, &read.found.version}[rand.IntN(2)]
		if _, err := r.record(ctx, c, key, operation{value: fmt.Sprint(r.clock.Add(1)), guard: guard}); err == nil {
			r.writes.Add(1)
		} else {
			r.failures.Add(1)
		}
	}
}

func TestHistoriesAreLinearizableThroughLeaderKills(t *testing.T) {
	inBothKinds(t, 3, func(ctx context.Context, t *testing.T, cluster *tc.Cluster, c *Client) {
		r := &recording{histories: map[string][]porcupine.Operation{}}
		awaitWrites := func() {
			goal := r.writes.Load() + 100
			tc.Until(t, func() bool { return r.writes.Load() >= goal })
		}
		for kill := range *kills {
			leader := cluster.Leader(cluster.Groups()[kill%c.Shards()])
			working, stop := context.WithCancel(ctx)
			var workers sync.WaitGroup
			for _, endpoint := range cluster.Endpoints() {
				config := configOf(cluster)
				config.Endpoints, config.KeepEndpointOrder = startAfter(config.Endpoints, endpoint), true
				client := open(t, config)
				context.AfterFunc(working, func() { client.Close() })
				for range 4 {
					workers.Go(func() { r.work(working, client) })
				}
			}
			awaitWrites()
			leader.Kill()
			// This read of all shards ends when each has a leader again.
			tc.Must(c.Range(ctx, RangeRequest{Key: "y", End: "z"}))(t)
			leader.Start()
			awaitWrites()
			stop()
			workers.Wait()
			cluster.AwaitVoters()
		}
		for key := range r.histories {
			tc.Must(r.record(ctx, c, key, operation{}))(t)
			if result := porcupine.CheckOperationsTimeout(registerModel, r.histories[key], time.Minute); result != porcupine.Ok {
				t.Fatalf("the history of %s is %s: %+v", key, result, r.histories[key])
			}
		}
		t.Logf("%d writes succeeded and %d failed, on %d keys", r.writes.Load(), r.failures.Load(), len(r.histories))
	})
}
