package corestone

import (
	"context"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

// These tests script a member for computed puts, listings and fences.

var (
	recordedHolder = holder{name: "l/", key: "l/4", created: 3, lease: 4}
	recordedTxn    = TxnRequest{
		Then: []Op{
			AddRequest{Key: "n", Delta: -1, Bounds: &Bounds{Max: 9}},
			AppendRequest{Prefix: "q/", Value: []byte("v"), Lease: 7},
			PutWithTTLRequest{Key: "t", Value: []byte("w"), TTL: 5 * time.Second},
		},
		Else: []Op{AddRequest{Key: "m", Delta: 1}},
	}
)

func recordedFenced(c *Client) *Fenced { return &Fenced{c, recordedHolder, make([]fence, c.shards)} }

func (m *fake) expectStep(step byte) request {
	m.t.Helper()
	r := m.expect(wire.Fence)
	tc.Same(m.t, r.body[0], step)
	return r
}

func (m *fake) grantSteps(steps ...byte) {
	m.t.Helper()
	for _, step := range steps {
		m.expectStep(step).reply(1, 1, 0)
	}
}

// replyToPut ends an extended transaction that has one put, which is computed if it has a result.
func (r request) replyToPut(result ...byte) {
	r.send(r.opcode.Reply(), append(wire.AppendInts(nil, 2, 1, 1|1<<32, opPut, 2, 0), result...))
}

func TestCoordinationMatchesTheVectors(t *testing.T) {
	ctx, c, m := oneFake(t)
	frames := vectors(t)
	expect := func(name string) request {
		t.Helper()
		tc.Same(t, len(frames[name]) > 32, true)
		r := m.expect(wire.Opcode(frames[name][20]))
		tc.Same(t, r.body, frames[name][32:])
		return r
	}
	replay := func(r request, name string) { r.send(wire.Opcode(frames[name][20]), frames[name][32:]) }

	sentAt, txn := time.Now(), begin(ctx, recordedFenced(c).Txn, recordedTxn)
	expect("Fence-coordination-3").reply(7, 8, 9)
	replay(expect("Fence-coordination-4"), "FenceReply-coordination-4")
	replay(expect("Fence-coordination-5"), "FenceReply-coordination-5")
	replay(expect("ExtendedTxn-coordination"), "ExtendedTxnReply-coordination")
	results, h := tc.Must(txn())(t).Responses, Header{Revision: 7}
	deadline := results[2].PutWithTTL.Deadline
	tc.Same(t, deadline.After(sentAt.Add(4*time.Second)) && time.Until(deadline) < 5*time.Second, true)
	tc.Same(t, results, []OpResponse{
		{Add: &AddResponse{h, 8}}, {Append: &AppendResponse{h, "q/0000000000000000007-00000"}},
		{PutWithTTL: &Lease{h, 6, 5 * time.Second, deadline, new(int), false}},
	})

	list := begin(ctx, c.List, ListRequest{Prefix: "a/", Delimiter: "/", Start: "a/b", End: "a/y", Limit: 2, Revision: 5, KeysOnly: true})
	replay(expect("List-coordination"), "ListReply-coordination")
	page := tc.Must(list())(t)
	kvs := []KeyValue{{Key: "a/c", CreateRevision: 2, ModRevision: 2, Version: 1}}
	tc.Same(t, page, ListResponse{Header{1, page.MemberID, 7, 8}, kvs, []string{"a/b/"}, true, "a/c\x00", Cursor{5}})

	remove := begin(ctx, c.RemoveFences, "l")
	expect("Fence-coordination").reply(7, 8, fencesRemovedMax)
	replay(expect("Fence-coordination"), "FenceReply-coordination")
	tc.Same(t, tc.Must(remove())(t), fencesRemovedMax+6)
}

func TestAResponseMustFitItsExtendedTransaction(t *testing.T) {
	ctx, c, m := oneFake(t)
	sum := wire.AppendInts([]byte{computeSum}, 1)
	for _, respond := range []func(request){
		func(r request) { r.reply(2, 1, 0) },
		func(r request) { r.reply(2, 1, 1<<32) },
		func(r request) { r.replyToPut() },
		func(r request) { r.replyToPut(wire.AppendInts([]byte{computeKey}, 0)...) },
		func(r request) { r.replyToPut(append(sum, sum...)...) },
	} {
		add := begin(ctx, c.Add, AddRequest{Key: "n"})
		respond(m.expect(wire.ExtendedTxn))
		err := tc.ErrorOf(add())
		tc.Is(t, err, wire.ErrMalformed)
		tc.Is(t, err, ErrOutcomeUnknown)
	}
}

func TestAPutWithoutItsTTLIsNotSent(t *testing.T) {
	ctx, c, m := oneFake(t)
	for _, err := range []error{
		tc.ErrorOf(c.Txn(ctx, TxnRequest{Else: []Op{PutWithTTLRequest{Key: "k"}}})),
		tc.ErrorOf(c.PutWithTTL(ctx, PutWithTTLRequest{Key: "k", TTL: -time.Second})),
	} {
		tc.Same(t, refusalIn(err).Code, codeInvalidArgument)
	}
	tc.Same(t, len(m.requests), 0)
}

func TestALatePutWithATTLKeepsItsStampAndIsRenewed(t *testing.T) {
	t.Parallel()
	m := stampingFake(t)
	put, sent := begin(m.ctx, m.connect().PutWithTTL, PutWithTTLRequest{Key: "k", TTL: time.Second}), m.expect(wire.ExtendedTxn)
	first, _ := sent.stamp()
	sent.socket.Close()
	sent = m.expect(wire.ExtendedTxn)
	again, isRepeat := sent.stamp()
	tc.Same(t, []any{again, isRepeat}, []any{first, true})
	// Any response is late for a time to live of 0.
	sent.replyToPut(wire.AppendInts([]byte{computeLease}, 6, 0)...)
	m.expect(wire.LeaseKeepAlive).reply(9, 1, 6, 3600)
	lease := tc.Must(put())(t)
	tc.Same(t, []any{lease.Revision, time.Until(lease.Deadline) > time.Minute}, []any{int64(2), true})
}

func TestALatePutIfAbsentFailsIfItsKeyHasExpired(t *testing.T) {
	t.Parallel()
	m := stampingFake(t)
	c := m.connect()
	put := begin(m.ctx, func(ctx context.Context, r PutWithTTLRequest) (bool, error) {
		_, created, err := c.PutWithTTLIfAbsent(ctx, r)
		return created, err
	}, PutWithTTLRequest{Key: "k", TTL: time.Second})
	m.expect(wire.ExtendedTxn).replyToPut(wire.AppendInts([]byte{computeLease}, 6, 0)...)
	m.expect(wire.LeaseKeepAlive).reply(9, 1, 6, 0)
	created, err := put()
	tc.Is(t, err, ErrExpired)
	tc.Same(t, created, false)
}

func TestAnAppliedWriteIsNotSaidToBeStillPossible(t *testing.T) {
	gone := &Error{codeUnavailable, "corestone: the write was applied, but its results were compacted"}
	tc.Is(t, outcomeUnknown(gone), ErrOutcomeUnknown)
	tc.Same(t, outcomeUnknown(gone).Error(), gone.Message)
}

func TestARefusedRaiseBeginsAgainAndARefusedVerificationIsFinal(t *testing.T) {
	ctx, c, m := oneFake(t)
	get := begin(ctx, recordedFenced(c).Get, "k")
	m.grantSteps(stepBegin, stepVerify)
	m.expectStep(stepRaise).socket.Close()
	m.expectStep(stepRaise).settle(7, ErrFenced)
	m.grantSteps(stepBegin)
	m.expectStep(stepVerify).settle(7, ErrFenced)
	tc.Same(t, tc.ErrorOf(get()), ErrFenced)
}

func TestARefusedWriteRaisesItsFenceOnceMore(t *testing.T) {
	t.Parallel()
	m := stampingFake(t)
	put := begin(m.ctx, recordedFenced(m.connect()).Put, PutRequest{Key: "k"})
	for sequence := range uint64(2) {
		m.grantSteps(stepBegin, stepVerify, stepRaise)
		sent := m.expect(wire.ExtendedTxn)
		s, isRepeat := sent.stamp()
		tc.Same(t, []any{s.sequence, isRepeat}, []any{sequence, false})
		sent.settle(7, ErrFenced)
	}
	tc.Same(t, tc.ErrorOf(put()), ErrFenced)
}

func TestCallsShareARaiseAndOutliveTheOneThatBeganIt(t *testing.T) {
	ctx, c, m := oneFake(t)
	f := recordedFenced(c)
	short, cancel := context.WithCancel(ctx)
	impatient := begin(short, f.Put, PutRequest{Key: "k"})
	m.expectStep(stepBegin)
	first, second := begin(ctx, f.Put, PutRequest{Key: "k"}), begin(ctx, f.Put, PutRequest{Key: "k"})
	cancel()
	tc.Same(t, tc.ErrorOf(impatient()), context.Canceled)
	m.expect(wire.Cancel)
	m.grantSteps(stepBegin, stepVerify, stepRaise)
	m.expect(wire.ExtendedTxn).replyToPut()
	m.expect(wire.ExtendedTxn).replyToPut()
	tc.Must(first())(t)
	tc.Must(second())(t)
}

func TestAFencedReadIsOrdinaryAndLinearizable(t *testing.T) {
	ctx, c, m := oneFake(t)
	f, stale := recordedFenced(c), RangeRequest{Key: "k", Serializable: true}
	go f.Range(ctx, stale)
	m.grantSteps(stepBegin, stepVerify, stepRaise)
	tc.Same(t, m.expect(wire.Range).body, RangeRequest{Key: "k"}.appendBody(nil, 0))
	go f.List(ctx, ListRequest{Serializable: true})
	tc.Same(t, m.expect(wire.List).body, listCall(0, ListRequest{}).request)
	nest := func(r RangeRequest) TxnRequest {
		return TxnRequest{Then: []Op{r}, Else: []Op{TxnRequest{Then: []Op{r}}}}
	}
	given := nest(stale)
	go f.Txn(ctx, given)
	tc.Same(t, m.expect(wire.Txn).body, nest(RangeRequest{Key: "k"}).appendBody(nil, 0))
	tc.Same(t, given, nest(stale))
}
