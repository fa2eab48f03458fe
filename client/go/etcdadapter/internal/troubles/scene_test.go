//go:build linux

package troubles

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// A scene draws the troubles of one seed, and inflicts them one at a time.
type scene struct {
	t       *testing.T
	random  *rand.Rand
	cluster *cluster
	journal *journal
	tally   *tally
	load    *workload
	leader  *member // when the latest trouble began
}

// play inflicts each trouble once. Four consecutive seeds have it at both roles, short and long.
func (s *scene) play(seed int) {
	for _, number := range s.random.Perm(len(troubles)) {
		variant := (seed + number) % 4
		s.leader = s.cluster.leader()
		m := s.leader
		if variant < 2 {
			m = s.cluster.members[(slices.Index(s.cluster.members, m)+1+s.random.IntN(2))%3]
		}
		seconds := [][]time.Duration{{2, 1}, {6, 5, 4, 3}}[variant%2]
		// Half of the seeds take the longest time, which is the most likely to give errors.
		if seed/4%2 == 1 {
			seconds = seconds[1+s.random.IntN(len(seconds)-1):]
		}
		s.inflict(troubles[number], m, seconds[0]*time.Second)
	}
	// The rolling restart is last, because it replaces the quiet watches with ones that no compaction has passed.
	for turn, number := range s.random.Perm(3) {
		s.leader = s.cluster.leader()
		next := []trouble{changedFlags, plainRestart}[(seed+turn)%2]
		s.inflict(next, s.cluster.members[number], s.milliseconds(1000, 6000))
	}
}

func (s *scene) inflict(next trouble, m *member, length time.Duration) {
	if *only != "" {
		next = s.troubleNamed(*only)
	}
	now := situation{next.name, "follower", short}
	if m == s.leader {
		now.role = "leader"
	}
	if length > 2*time.Second {
		now.length = long
	}
	if next.name == plainRestart.name {
		now.length = anyLength
	}
	// This varies where the trouble falls between two calls and two heartbeats.
	time.Sleep(s.milliseconds(0, 500))
	s.journal.enter(now)
	s.tally.enter(now)
	s.journal.log("%s at the %s %s for %v", next.name, now.role, m.name, length)
	gatherEvidence := s.cluster.observe()
	next.inflict(s, m, length)
	s.load.awaitRecovery()
	s.tally.explain(gatherEvidence())
	s.journal.log("all clients have recovered")
}

func (s *scene) troubleNamed(name string) trouble {
	all := append([]trouble{plainRestart}, troubles...)
	number := slices.IndexFunc(all, func(it trouble) bool { return it.name == name })
	if number < 0 {
		s.t.Fatal("there is no trouble", name)
	}
	return all[number]
}

func (s *scene) milliseconds(least, most int) time.Duration {
	return time.Duration(least+s.random.IntN(most-least+1)) * time.Millisecond
}
