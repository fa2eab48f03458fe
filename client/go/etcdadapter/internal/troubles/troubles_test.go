//go:build linux

package troubles

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A trouble returns when it is over, and ends the test if it has had no effect.
type trouble struct {
	name    string
	inflict func(s *scene, m *member, length time.Duration)
}

var troubles = []trouble{
	{"peer-loss", func(_ *scene, m *member, length time.Duration) {
		m.dropPackets(fmt.Sprintf("ip saddr != %[1]s ip daddr != %[1]s", routerAddress), length)
	}},
	{"stalled-disk", stallDisk},
	{"total-loss", func(_ *scene, m *member, length time.Duration) { m.dropPackets("", length) }},
	{"pause", func(_ *scene, m *member, length time.Duration) { m.pause(length) }},
	{"partial-loss", func(_ *scene, m *member, length time.Duration) { m.dropPackets("numgen inc mod 10 0", length) }},
	{"slow-disk", func(s *scene, m *member, length time.Duration) { m.disk.delaySyncs(s.milliseconds(50, 300), length) }},
	{"throttle", func(s *scene, m *member, length time.Duration) { m.throttle(s.milliseconds(100, 300), length) }},
	{"users", changeUsers},
}

// A flag changes by a restart, so these share their rows of the table.
var (
	plainRestart = trouble{"restart", restart}
	changedFlags = trouble{"restart", changeFlags}
)

// stallDisk adds a burst, because a follower falls behind only when its leader has 16 MiB in flight.
func stallDisk(s *scene, m *member, length time.Duration) {
	wait := s.load.startBurst(s.leader, length/2)
	m.disk.delaySyncs(length, length)
	wait()
}

func restart(_ *scene, m *member, length time.Duration) {
	m.stop(syscall.SIGTERM)
	time.Sleep(length)
	m.start()
}

// changeFlags raises the member's timeouts, and a limit that shows the new flags to be in force.
func changeFlags(s *scene, m *member, length time.Duration) {
	s.journal.log("%s gets other flags", m.name)
	m.flags = append(m.flags, "--heartbeat-interval=250", "--election-timeout=2500", "--max-txn-ops=200")
	restart(s, m, length)
	s.load.awaitRecovery()
	operator := m.connectOperator()
	defer operator.Close()
	reads := slices.Repeat([]clientv3.Op{clientv3.OpGet(quietKey, clientv3.WithSerializable())}, 200)
	tc.Must(operator.Txn(tc.Context(s.t)).Then(reads...).Commit())(s.t)
}

// changeUsers makes changes at the member, none of which takes a permission from the clients.
func changeUsers(s *scene, m *member, length time.Duration) {
	t, ctx, operator := s.t, tc.Context(s.t), m.connectOperator()
	defer operator.Close()
	other := fmt.Sprint("other", s.random.Uint32())
	changes := []func(){
		func() { s.cluster.addUser(operator, other) },
		func() { s.cluster.permit(operator, application, other) },
		func() { s.cluster.permit(operator, application, application) },
		func() { tc.Must(operator.UserGrantRole(ctx, application, other))(t) },
		func() { tc.Must(operator.UserChangePassword(ctx, other, "changed"))(t) },
		func() { tc.Must(operator.UserDelete(ctx, other))(t) },
		// The clients' own role now covers this one.
		func() { tc.Must(operator.RoleDelete(ctx, other))(t) },
	}
	revision := func() uint64 { return tc.Must(operator.AuthStatus(ctx))(t).AuthRevision }
	for _, change := range changes {
		before := revision()
		change()
		tc.Same(t, revision() > before, true)
		time.Sleep(length / time.Duration(len(changes)))
	}
}
