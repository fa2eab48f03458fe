//go:build linux

package troubles

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"corestone.example/corestone/etcdadapter/internal/responses"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A tally counts the kinds of response that a seed's watches get, and fails the seed on a wrong header.
type tally struct {
	t  *testing.T
	mu sync.Mutex
	// compactRevision is the highest that was requested, because a compaction that fails may still apply.
	compactRevision int64
	episodes        []*episode
	misled          map[[2]string]bool // the clients and operations that have had a wrong header
}

// An episode lasts from the beginning of one trouble to that of the next.
type episode struct {
	situation
	evidence responses.Evidence
	counts   map[sighting]int
}

// A sighting says that a watch has got a kind of response.
type sighting struct {
	client, operation, kind string
	notice                  responses.Notice // only for the kind Unasked
}

func newTally(t *testing.T) *tally {
	y := &tally{t: t, misled: map[[2]string]bool{}}
	y.enter(calm)
	return y
}

func (y *tally) enter(next situation) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.episodes = append(y.episodes, &episode{situation: next, counts: map[sighting]int{}})
}

func (y *tally) latest() *episode { return y.episodes[len(y.episodes)-1] }

// explain notes what the members have done in the latest trouble.
func (y *tally) explain(evidence responses.Evidence) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.latest().evidence = evidence
}

func (y *tally) expectCompaction(revision int64) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.compactRevision = max(y.compactRevision, revision)
}

// record also advances the watch's position.
func (y *tally) record(w *watch, response *clientv3.WatchResponse) {
	// The end of the test closes all clients.
	if y.t.Context().Err() != nil {
		return
	}
	y.mu.Lock()
	defer y.mu.Unlock()
	s := sighting{client: w.client, operation: w.operation, kind: responses.KindOf(response, w.asksProgress)}
	if s.kind == responses.Unasked {
		s.notice = responses.Notice{
			Member: response.Header.GetMemberId(), IsOurs: w.isOurs, RequiresLeader: w.requiresLeader,
			Next: w.position.Next(), CompactRevision: y.compactRevision,
		}
	}
	y.latest().counts[s]++
	if err, name := w.position.Advance(response), [2]string{w.client, w.operation}; err != nil && !y.misled[name] {
		y.misled[name] = true
		y.t.Errorf("%v: %v", err, describe(y.latest().situation, s))
	}
}

func describe(now situation, s sighting) string {
	when := fmt.Sprintf("%s at the %s", now.trouble, now.role)
	if now == calm {
		when = "no trouble"
	}
	return fmt.Sprintf("the %s of %s (%s)", s.operation, s.client, when)
}

func (y *tally) kinds() (kinds []string) {
	y.mu.Lock()
	defer y.mu.Unlock()
	for _, e := range y.episodes {
		for s := range e.counts {
			kinds = append(kinds, s.kind)
		}
	}
	return kinds
}

func (y *tally) judge(allowed *table) {
	y.mu.Lock()
	defer y.mu.Unlock()
	totals := map[string]int{}
	for _, e := range y.episodes {
		for s, count := range e.counts {
			totals[s.kind] += count
			if !allowed.has(s.kind) {
				y.judgeUnrecorded(e, s)
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(totals)) {
		y.t.Logf("responses of the kind %q: %d", kind, totals[kind])
	}
}

func (y *tally) judgeUnrecorded(e *episode, s sighting) {
	where := describe(e.situation, s)
	if s.kind == responses.Unasked {
		where += fmt.Sprintf(" would resume at %d, and the compact revision was at most %d", s.notice.Next, s.notice.CompactRevision)
	}
	switch {
	case *onEtcd:
		y.t.Logf("not recorded: %s: %s", s.kind, where)
	case s.kind == responses.Unasked && e.evidence.Excuses(s.notice):
		y.t.Logf("excused: %s: %s", s.kind, where)
	default:
		y.t.Errorf("etcd gives no such response: %s: %s", s.kind, where)
	}
}
