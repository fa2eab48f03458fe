//go:build linux

package troubles

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A journal attributes each error of a seed's clients to the latest trouble.
type journal struct {
	t        *testing.T
	mu       sync.Mutex
	now      situation
	failures map[row]map[string]int // counts by client
}

func newJournal(t *testing.T) *journal {
	return &journal{t: t, now: calm, failures: map[row]map[string]int{}}
}

// log adds the time, for comparison with the members' logs.
func (j *journal) log(format string, arguments ...any) {
	j.t.Helper()
	j.t.Log(time.Now().UTC().Format("15:04:05.000"), fmt.Sprintf(format, arguments...))
}

func (j *journal) enter(next situation) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.now = next
}

func (j *journal) record(client, operation string, err error) {
	// The end of the test cancels all calls.
	if j.t.Context().Err() != nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	r := row{j.now, operation, kindOf(err)}
	if j.failures[r] == nil {
		j.failures[r] = map[string]int{}
	}
	if j.failures[r][client]++; j.failures[r][client] == 1 {
		j.log("  %s of %s: %v", operation, client, err)
	}
}

// lines returns the errors that may be recorded.
func (j *journal) lines() (lines []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for r := range j.failures {
		if r.situation != calm {
			lines = append(lines, r.String())
		}
	}
	return lines
}

func (j *journal) judge(allowed *table) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for r, counts := range j.failures {
		switch {
		case !*onEtcd && (r.operation == "session" || r.kind == context.DeadlineExceeded.Error()):
			// etcd gives these when it restarts slowly on a busy machine, which excuses nothing here.
			j.t.Errorf("a brief trouble had a lasting effect: %v %v", r, counts)
		case allowed.allows(r):
		case *onEtcd && (r.situation != calm || strings.HasSuffix(r.kind, rpctypes.ErrInvalidAuthToken.Error())):
			// The table is a sample, and a row that it lacks only makes the suite stricter. Even without
			// a trouble, etcd sometimes refuses a token that it has just issued.
			j.t.Logf("not recorded: %v %v", r, counts)
		default:
			j.t.Errorf("etcd gives no such error: %v %v", r, counts)
		}
	}
}
