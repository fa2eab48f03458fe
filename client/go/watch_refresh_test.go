package corestone

import (
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

func TestAQuietWatchResumesAtItsRefreshedRevision(t *testing.T) {
	for name, isMoved := range map[string]bool{"moved": true, "lost": false} {
		t.Run(name, func(t *testing.T) {
			ctx, c, m := oneFake(t)
			// The cancellation at the old member may come at any time.
			m.ignored.Store(int32(wire.WatchCancel))
			judge := func(revision int64, verdict byte) {
				r := m.expect(wire.History)
				r.send(r.opcode.Reply(), append(wire.AppendInts(nil, revision, 3, 7, 8, 3), verdict))
			}
			opening, create := begin(ctx, c.Watch, WatchRequest{Key: "k"}), m.expect(wire.WatchCreate)
			create.reply(10, 3)
			w := tc.Must(opening())(t)
			judge(10, 0)
			awaitHistoryID(t, c)

			if isMoved {
				c.home.current().retire()
			}
			m.expect(wire.WatchProgress)
			create.send(wire.WatchProgressed, wire.AppendInts(nil, 50, 3))
			if !isMoved {
				create.socket.Close()
			}
			judge(50, contained)
			create = m.expect(wire.WatchCreate)
			tc.Same(t, create.body[:8], wire.AppendInts(nil, 50))

			// The program gets only the notice that it asks for.
			create.reply(50, 3)
			w.RequestProgress()
			create.send(wire.WatchProgressed, wire.AppendInts(nil, 60, 3))
			tc.Same(t, tc.Must(w.Next())(t).Revision, 60)
		})
	}
}

func TestAWatchIsRefreshedLessOftenOnlyAfter30SecondsWithoutARevision(t *testing.T) {
	a := &attachment{feed: &feed{watch: &Watch{}, next: 11}, turn: 7, requester: askedByClient}
	for _, notice := range []struct{ revision, times, refreshesPerMinute int64 }{{10, 6, 12}, {10, 1, 2}, {11, 1, 12}, {11, 6, 2}} {
		d := &delivery{}
		d.response.Revision = notice.revision
		for range notice.times {
			tc.Same(t, a.onProgressLocked(d), nil)
		}
		var refreshes int64
		for probe := range 60 {
			if a.isDue(probe) {
				refreshes++
			}
		}
		tc.Same(t, refreshes, notice.refreshesPerMinute)
	}
}
