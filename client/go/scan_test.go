package corestone

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

// gather joins the parts of a scan, and calls each for every one.
func gather(parts iter.Seq2[RangeResponse, error], each func(RangeResponse)) (sum RangeResponse, _ error) {
	for part, err := range parts {
		if err != nil {
			return sum, err
		}
		if sum.Header != (Header{}) || sum.Count != 0 || sum.More {
			return sum, errors.New("a part follows the last one")
		}
		each(part)
		part.KVs = append(sum.KVs, part.KVs...)
		sum = part
	}
	return sum, nil
}

// beginScan scans in the background. The loop stalls in its first part until resume is closed, unless that is nil.
func beginScan(ctx context.Context, c *Client, resume <-chan struct{}) func() (RangeResponse, error) {
	return begin(ctx, func(ctx context.Context, r RangeRequest) (RangeResponse, error) {
		return gather(c.Scan(ctx, r), func(RangeResponse) {
			if resume != nil {
				<-resume
			}
		})
	}, RangeRequest{Key: "a", End: "z"})
}

func TestAScanReadsOneMoment(t *testing.T) {
	inBothKinds(t, 1, func(ctx context.Context, t *testing.T, _ *tc.Cluster, c *Client) {
		// These are more calls than a connection has in flight, more bytes than the window, and
		// chunks of several frames.
		putMany(ctx, t, c, 2500, PutRequest{Key: "k", Value: []byte(strings.Repeat("v", 1000))})
		putMany(ctx, t, c, 2, PutRequest{Key: "k2", Value: make([]byte, 600_000)})
		earlier := tc.Must(c.Range(ctx, RangeRequest{Key: "y", End: "z"}))(t).Cursor
		putMany(ctx, t, c, 100, PutRequest{Key: "k{tag}"})
		check := func(r RangeRequest) (parts int) {
			t.Logf("%+v", r)
			want := tc.Must(c.Range(ctx, r))(t)
			got := tc.Must(gather(c.Scan(ctx, r), func(part RangeResponse) {
				tc.Same(t, part.Cursor, want.Cursor)
				tc.Must(c.Put(ctx, PutRequest{Key: "k{tag}0099"}))(t)
				parts++
			}))(t)
			tc.Same(t, []any{got.Header, got.Count, got.More, len(got.KVs)}, []any{want.Header, want.Count, want.More, len(want.KVs)})
			for i := range want.KVs {
				tc.Same(t, got.KVs[i], want.KVs[i])
			}
			return parts
		}
		everything := RangeRequest{Key: "k", End: "l"}
		tc.Same(t, check(everything) > 5, true)
		for _, r := range []RangeRequest{
			{Key: "k", End: "l", Limit: 600}, {Key: "k0", End: "k1", Limit: 1000}, {Key: "k2", End: "l", At: earlier},
			{Key: "k0", End: "k1", Order: SortDescend}, {Key: "k24", End: "l", Order: SortAscend, SortBy: SortByValue, KeysOnly: true},
			{Key: "k{tag}", End: PrefixEnd("k{tag}"), MinModRevision: earlier[c.ShardOf("{tag}")] + 50},
			{Key: "k", End: "l", CountOnly: true}, {Key: "missing"},
		} {
			check(r)
		}

		// The member responds to the cancellation of each stream, which frees its place.
		for range c.Scan(ctx, everything) {
			break
		}
		conn := c.home.current()
		if c.shards > 1 {
			conn = awaitLane(t, c, 0)
		}
		tc.Until(t, func() bool {
			conn.mu.Lock()
			defer conn.mu.Unlock()
			return len(conn.calls) == 0
		})
		tc.Check(t, conn.active.Err())
	})
}

func TestAScanGivesCreditOnlyForWhatIsRead(t *testing.T) {
	ctx, c, m := oneFake(t)
	resume, chunk := make(chan struct{}), listOf(0, strings.Repeat("k", scanWindow/8-kvHeaderSize))
	scan, r := beginScan(ctx, c, resume), m.expect(wire.RangeStream)
	r.send(wire.RangeChunk, chunk)
	credit := m.expect(wire.RangeCredit)
	tc.Same(t, []any{credit.id, credit.body}, []any{r.id, wire.AppendInts(nil, scanWindow/8)})
	for range 8 {
		r.send(wire.RangeChunk, chunk)
	}
	for range 2 {
		get := begin(ctx, c.Get, "k")
		m.expect(wire.Range).reply(5, 1, 0, 0, 0)
		tc.Must(get())(t)
	}
	r.send(wire.RangeChunk, chunk)
	tc.Same(t, m.expect(wire.Cancel).id, r.id)
	close(resume)
	sum, err := scan()
	tc.Same(t, len(sum.KVs), 9)
	tc.Is(t, err, wire.ErrMalformed)
}

func TestAScanIsCancelledByItsContextOrByLeavingTheLoop(t *testing.T) {
	ctx, c, m := oneFake(t)
	serve := func(then func()) {
		r := m.expect(wire.RangeStream)
		r.send(wire.RangeChunk, listOf(0, "a"))
		m.expect(wire.RangeCredit)
		then()
		tc.Same(t, m.expect(wire.Cancel).id, r.id)
		r.send(wire.RangeChunk, listOf(0, "b"))
		r.refuse(&Error{codeCanceled, "canceled"})
	}
	go c.Scan(ctx, RangeRequest{Key: "a"})(func(RangeResponse, error) bool { return false })
	serve(func() {})

	short, cancel := context.WithCancel(ctx)
	resume := make(chan struct{})
	scan := beginScan(short, c, resume)
	serve(cancel)
	close(resume)
	tc.Is(t, tc.ErrorOf(scan()), context.Canceled)
}

func TestAScanIsRepeatedOnlyBeforeItsFirstChunk(t *testing.T) {
	ctx, c, m := oneFake(t)
	for _, fail := range []func(request){func(r request) { r.socket.Close() }, func(r request) { r.refuse(ErrNoLeader) }} {
		scan := beginScan(ctx, c, nil)
		fail(m.expect(wire.RangeStream))
		r := m.expect(wire.RangeStream)
		r.send(wire.RangeChunk, listOf(0, "a"))
		m.expect(wire.RangeCredit)
		fail(r)
		tc.Is(t, tc.ErrorOf(scan()), ErrInterrupted)
	}
}

func TestWaitingScansLeaveSpaceForOtherCalls(t *testing.T) {
	ctx, c, m := oneFake(t)
	for range fakeInFlightMax {
		beginScan(ctx, c, nil)
	}
	var r request
	for range fakeInFlightMax / 4 {
		r = m.expect(wire.RangeStream)
	}
	put := begin(ctx, c.Put, PutRequest{Key: "k"})
	m.expect(wire.Put).reply(2, 1, 0)
	tc.Must(put())(t)
	r.send(wire.RangeStream.Reply(), listOf(0))
	m.expect(wire.RangeStream)
}
