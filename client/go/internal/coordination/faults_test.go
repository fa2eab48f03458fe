package coordination

import (
	"fmt"
	"syscall"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

// Each fault lasts longer than a lease, and is repaired before the next begins.
const faultDuration = ttl + 2*time.Second

type fault string

const (
	cutFromPeers   fault = "cut from its peers"
	cutFromClients fault = "cut from the clients"
	cutFromAll     fault = "cut from all"
	frozen         fault = "frozen"
	killed         fault = "killed"
	throttled      fault = "throttled" // while a client with a lease reads a large value
	replaced       fault = "replaced"  // by a learner at the same addresses
)

var faults = []fault{cutFromPeers, frozen, throttled, replaced, killed, cutFromAll, cutFromClients}

func (s *site) inflict(f fault) {
	var leaders []*tc.Member
	for _, group := range s.cluster.Groups() {
		leaders = append(leaders, s.cluster.Leader(group))
	}
	candidates := leaders
	if n := s.random.IntN(8); n == 0 {
		candidates = s.cluster.Members
	} else if n < 4 {
		candidates = s.cluster.InUse()
	}
	m := oneOf(s.random, candidates)
	i := tc.Impairment{Member: m, MemberID: m.ID()}
	i.Peers.IsCut, i.Clients.IsCut = f == cutFromPeers || f == cutFromAll, f == cutFromClients || f == cutFromAll
	begin, repair := func() {}, func() {}
	switch f {
	case frozen:
		begin, repair = func() { m.Signal(syscall.SIGSTOP) }, func() { m.Signal(syscall.SIGCONT) }
	case killed:
		begin, repair = m.Kill, m.Start
	case throttled:
		i.Peers = tc.Flow{BytesPerSecond: 20_000 + s.random.IntN(30_000), Delay: upTo(s.random, 40*time.Millisecond)}
		i.Clients, begin = i.Peers, s.prepareBulkReads(m)
	case replaced:
		begin, repair = func() { s.replace(m, i.MemberID) }, func() { s.promote(m) }
	case cutFromPeers, cutFromAll:
		begin = func() { s.requireNoQuorum(m) }
	}

	s.disturb(fmt.Sprintf("%v is %s; the leaders are %v", m, f, leaders))
	over := time.After(faultDuration)
	s.cluster.Impair(i)
	begin()
	<-over
	s.disturb("repair")
	s.cluster.Impair(tc.Impairment{})
	repair()
	s.cluster.AwaitVoters()
}

// requireNoQuorum checks that the relays have recognised all links of a member.
func (s *site) requireNoQuorum(m *tc.Member) {
	time.Sleep(faultDuration / 2)
	for _, group := range s.cluster.Groups() {
		_, err := m.Ctl("get y z --command-timeout=1s --keyspace=" + group)
		s.require(err != nil, "%v is not cut off in %s", m, group)
	}
}

// The old member either is dead already, or exits because of its removal.
func (s *site) replace(m *tc.Member, id uint64) {
	if s.random.IntN(2) == 0 {
		m.Kill()
	}
	m.OtherVoter().Ensure(fmt.Sprintf("member remove %x", id), "member not found")
	m.Wait()
	m.JoinAsLearner()
}

func (s *site) promote(m *tc.Member) {
	if m != s.cluster.Members[voters] {
		m.OtherVoter().Ensure(fmt.Sprintf("member promote %x", m.ID()), "can only promote a learner member\n")
		s.cluster.Ensure("cluster check --wait 30s")
	}
}
