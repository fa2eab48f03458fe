package corestone

import (
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

func TestClientsSpreadUnlessTheyKeepTheOrder(t *testing.T) {
	t.Parallel()
	endpoints := []string{""}
	for range 3 {
		endpoints = append(endpoints, " "+newFake(t, cluster{1, 1}).address())
	}
	for keeps, want := range map[bool]int{false: 3, true: 1} {
		used := map[uint64]bool{}
		for range 60 {
			used[open(t, Config{Endpoints: endpoints, KeepEndpointOrder: keeps}).home.current().hello.MemberID] = true
		}
		tc.Same(t, len(used), want)
	}
}

func TestAClientDriftsBackToAMemberThatKeepsServing(t *testing.T) {
	ctx, c, a, b := twoFakes(t)
	isAt := func(m *fake) bool { return tc.Must(c.home.await(ctx))(t).target.name == m.address() }
	a.condition.Store(noLeader)
	tc.Until(t, func() bool { return isAt(b) })
	put, sent := begin(ctx, c.Put, PutRequest{Key: "k"}), b.expect(wire.Put)

	const observation = 3 * time.Second
	hellos := a.hellos.Load()
	go c.drift(observation)
	tc.Until(t, func() bool { return a.hellos.Load() > hellos })
	servingSince := time.Now()
	a.condition.Store(serving)
	tc.Until(t, func() bool { return isAt(a) })
	tc.Same(t, time.Since(servingSince) > observation, true)
	sent.reply(2, 1, 0)
	tc.Must(put())(t)
}
