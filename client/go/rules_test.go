package corestone

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

// These tests script a member, to check the rules for clients in docs/format/wire.md one by one.

func twoFakes(t *testing.T) (context.Context, *Client, *fake, *fake) {
	t.Parallel()
	a, b := newFake(t, cluster{1, 1}), newFake(t, cluster{1, 1})
	return a.ctx, a.connect(b), a, b
}

func oneFake(t *testing.T) (context.Context, *Client, *fake) {
	t.Parallel()
	m := newFake(t, cluster{1, 1})
	return m.ctx, m.connect(), m
}

func TestAHelloWithoutTLSEndsWithTheDialedHost(t *testing.T) {
	_, _, m := oneFake(t)
	tc.Same(t, strings.HasSuffix(m.greeting.Load().(string), string(wire.AppendText(nil, "127.0.0.1"))), true)
}

func TestAMemberBeforeTheOldestReleaseIsNamedAndPassedOver(t *testing.T) {
	t.Parallel()
	withoutClaims, behind, current := newFake(t, cluster{1, 1}), newFake(t, cluster{1, 1}), newFake(t, cluster{1, 1})
	withoutClaims.lacks.Store(wire.FeatureClaims)
	behind.behind.Store(1)
	for _, old := range []*fake{withoutClaims, behind} {
		_, err := Connect(old.ctx, Config{Endpoints: []string{old.address()}})
		tc.Is(t, err, ErrMemberTooOld)
		tc.Same(t, strings.HasPrefix(err.Error(), old.address()), true)

		c := open(t, Config{Endpoints: []string{old.address(), current.address()}, KeepEndpointOrder: true})
		tc.Same(t, c.home.current().target.name, current.address())
		tc.Same(t, len(old.requests), 0)
	}
}

func TestAMemberWithoutAnEpochGetsAReadAgainButNoWrite(t *testing.T) {
	for name, fail := range map[string]func(put, get request){
		"closed":      func(put, _ request) { put.socket.Close() },
		"unavailable": func(put, get request) { put.refuse(ErrNoLeader); get.refuse(ErrNoLeader) },
	} {
		t.Run(name, func(t *testing.T) {
			ctx, c, m := oneFake(t)
			nested := TxnRequest{Else: []Op{TxnRequest{Then: []Op{PutRequest{Key: "k"}}}}}
			put, sent := begin(ctx, c.Txn, nested), m.expect(wire.Txn)
			get := begin(ctx, c.Get, "k")
			fail(sent, m.expect(wire.Range))
			m.expect(wire.Range).reply(5, 1, 0, 0, 0)
			tc.Must(get())(t)
			tc.Is(t, tc.ErrorOf(put()), ErrOutcomeUnknown)
			tc.Same(t, len(m.requests), 0)
		})
	}
}

func TestGoAwayRepeatsOnlyTheLaterWrites(t *testing.T) {
	ctx, c, m := oneFake(t)
	first, earlier := begin(ctx, c.Put, PutRequest{Key: "a"}), m.expect(wire.Put)
	second, later := begin(ctx, c.Put, PutRequest{Key: "b"}), m.expect(wire.Put)
	later.notify(wire.GoAway, wire.AppendInts(nil, int64(earlier.id), codeUnavailable))
	repeated := m.expect(wire.Put)
	tc.Same(t, repeated.body, later.body)
	repeated.reply(3, 1, 0)
	earlier.reply(2, 1, 0)
	tc.Same(t, []int64{tc.Must(first())(t).Revision, tc.Must(second())(t).Revision}, []int64{2, 3})
}

func TestReconnectKeepsTheCallsInFlight(t *testing.T) {
	ctx, c, a, b := twoFakes(t)
	put, sent := begin(ctx, c.Put, PutRequest{Key: "k"}), a.expect(wire.Put)
	sent.notify(wire.Reconnect, wire.AppendText(nil, b.address()))
	tc.Until(t, func() bool { return tc.Must(c.home.await(ctx))(t).target.name == b.address() })
	// Without probes, the old connection would count as dead while a slow call is still running.
	probes := a.probes.Load()
	tc.Until(t, func() bool { return a.probes.Load() > probes+1 })
	sent.reply(2, 1, 0)
	tc.Must(put())(t)
}

func TestGivingUpCancelsACallAndSaysWhetherAWriteWasSent(t *testing.T) {
	ctx, c, m := oneFake(t)
	short, cancel := context.WithCancel(ctx)
	get, read := begin(short, c.Get, "k"), m.expect(wire.Range)
	var sent func() (PutResponse, error)
	inFlight := map[uint64]bool{read.id: true}
	for range fakeInFlightMax / 2 {
		sent = begin(short, c.Put, PutRequest{Key: "sent"})
		inFlight[m.expect(wire.Put).id] = true
	}
	unsent, patient := begin(short, c.Put, PutRequest{Key: "unsent"}), begin(ctx, c.Revoke, 1)
	tc.Until(t, c.home.current().isCongested)
	cancel()
	tc.Same(t, []error{tc.ErrorOf(get()), tc.ErrorOf(unsent())}, []error{context.Canceled, context.Canceled})
	tc.Same(t, tc.ErrorOf(sent()), outcomeUnknown(context.Canceled))
	canceled := map[uint64]bool{}
	for range inFlight {
		canceled[m.expect(wire.Cancel).id] = true
	}
	tc.Same(t, canceled, inFlight)
	read.refuse(&Error{codeCanceled, "canceled"})
	m.expect(wire.LeaseRevoke).reply(2, 1)
	tc.Must(patient())(t)
}

func TestAMalformedResponseFailsItsCall(t *testing.T) {
	ctx, c, m := oneFake(t)
	put := begin(ctx, c.Put, PutRequest{Key: "k"})
	m.expect(wire.Put).reply(1)
	tc.Is(t, tc.ErrorOf(put()), ErrOutcomeUnknown)
	get := begin(ctx, c.Get, "k")
	m.expect(wire.Range).socket.Write(make([]byte, 32))
	tc.Is(t, tc.ErrorOf(get()), wire.ErrMalformed)
}

func TestTheClientLeavesAMemberOnlyForABetterOne(t *testing.T) {
	ctx, c, a, b := twoFakes(t)
	b.condition.Store(learner)
	a.condition.Store(noLeader)
	first, get := c.home.current(), begin(ctx, c.Get, "k")
	a.expect(wire.Range)
	tc.Until(t, func() bool { return b.hellos.Load() > 1 })
	tc.Check(t, first.active.Err())
	b.condition.Store(serving)
	b.expect(wire.Range).reply(5, 1, 0, 0, 0)
	tc.Must(get())(t)
}

func TestAWriteThatALearnerRefusesIsSentAgain(t *testing.T) {
	ctx, c, a, _ := twoFakes(t)
	put := begin(ctx, c.Put, PutRequest{Key: "k"})
	a.expect(wire.Put).refuse(errLearner)
	a.expect(wire.Put).reply(2, 1, 0)
	tc.Must(put())(t)
}

func TestAnotherClusterNeedsMostEndpoints(t *testing.T) {
	t.Parallel()
	own, a, b := newFake(t, cluster{1, 1}), newFake(t, cluster{1, 2}), newFake(t, cluster{1, 2})
	c := own.connect(a)
	own.condition.Store(noLeader)
	tc.Until(t, func() bool { return a.hellos.Load() > 1 })
	tc.Same(t, a.selects.Load(), 0)

	tc.Check(t, c.SetEndpoints(own.address(), a.address(), b.address()))
	check := func() request {
		select {
		case r := <-a.requests:
			return r
		case r := <-b.requests:
			return r
		}
	}
	check().refuse(&Error{codeFailedPrecondition, "corestone: the keyspace is being restored"})
	again := check()
	tc.Same(t, c.site.Load().cluster, cluster{1, 1})
	again.reply(5, 1, 0, 0, 0)
	tc.Until(t, func() bool { return c.site.Load().cluster == cluster{1, 2} })
}

func TestAWatchResumesOnlyAfterAProof(t *testing.T) {
	for name, test := range map[string]struct {
		revisions []int64 // before and after a linearizable read
		verdict   byte
		resumes   bool
	}{
		"same":     {[]int64{20}, contained, true},
		"unknown":  {[]int64{12}, 0, true},
		"lagging":  {[]int64{11, 12}, contained, true},
		"shorter":  {[]int64{11, 11}, 0, false},
		"diverged": {[]int64{20}, notContained, false},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, c, m := oneFake(t)
			judge := func(asked point, revision int64, verdict byte) {
				r := m.expect(wire.History)
				tc.Same(t, r.body, wire.AppendInts(nil, asked.revision, int64(asked.id)))
				r.send(r.opcode.Reply(), append(wire.AppendInts(nil, revision, 3, 7, 8, 3), verdict))
			}
			opening, create := begin(ctx, c.Watch, WatchRequest{Key: "k"}), m.expect(wire.WatchCreate)
			create.reply(10, 3)
			w := tc.Must(opening())(t)
			judge(point{}, 10, 0)
			awaitHistoryID(t, c)
			create.send(wire.WatchProgressed, wire.AppendInts(nil, 12, 3))
			tc.Must(w.Next())(t)

			create.socket.Close()
			for i, revision := range test.revisions {
				if i > 0 {
					m.expect(wire.MemberList).reply(0, 3)
				}
				judge(point{12, 8}, revision, test.verdict)
			}
			if test.resumes {
				tc.Same(t, m.expect(wire.WatchCreate).body, w.request.appendBody(nil, 13, watchWindow))
			} else {
				tc.Is(t, tc.ErrorOf(w.Next()), ErrCompacted)
			}
		})
	}
}

func awaitHistoryID(t *testing.T, c *Client) {
	h := c.histories[0]
	tc.Until(t, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return h.learning == nil
	})
}

func TestALateRenewalGoesToAnotherMemberAndCountsFromItsStart(t *testing.T) {
	ctx, c, a, b := twoFakes(t)
	renew := begin(ctx, c.Renew, 7)
	a.expect(wire.LeaseKeepAlive)
	arrivedAt := time.Now()
	b.expect(wire.LeaseKeepAlive).reply(1, 1, 7, 1000)
	tc.Same(t, tc.Must(renew())(t).Deadline.Before(arrivedAt.Add(999*time.Second)), true)

	// The connection for renewals also leaves an endpoint that is no longer listed.
	tc.Check(t, c.SetEndpoints(a.address()))
	tc.Until(t, func() bool { return tc.Must(c.reserve.open(c).await(ctx))(t).target.name == a.address() })
}

// An errgroup cancels its context with the error of another call.
func TestACallersCauseIsNotTakenForAResult(t *testing.T) {
	ctx, c, m := oneFake(t)
	starting := begin(ctx, c.NewSession, time.Hour)
	m.expect(wire.LeaseGrant).reply(1, 1, 7, 3600)
	s := tc.Must(starting())(t)
	group, cancel := context.WithCancelCause(ctx)
	locking := begin(group, s.Lock, "lock")
	m.expect(wire.Txn).reply(5, 1, 1<<32)
	m.expect(wire.Range).send(wire.Range.Reply(), listOf(2, "lock/7", "lock/6"))
	m.expect(wire.WatchCreate)
	cancel(ErrLeaseNotFound)
	err := tc.ErrorOf(locking())
	tc.Check(t, s.Err())
	tc.Is(t, err, context.Canceled)
	tc.Is(t, tc.ErrorOf(c.Watch(group, WatchRequest{Key: "k"})), context.Canceled)
	tc.Is(t, c.KeepAlive(group, Lease{Deadline: s.Deadline()}, nil), context.Canceled)
}

func TestASessionEndsAtItsDeadline(t *testing.T) {
	ctx, c, m := oneFake(t)
	starting := begin(ctx, c.NewSession, time.Second)
	m.expect(wire.LeaseGrant).reply(1, 1, 7, 1)
	s := tc.Must(starting())(t)
	time.Sleep(time.Until(s.Deadline()))
	tc.Is(t, s.Err(), ErrExpired)
	<-s.Done()
}

func TestEndpoints(t *testing.T) {
	for text, want := range map[string]endpoint{
		"a": {"tcp", "a:2379", false}, "HTTP://:1/v3": {"tcp", "localhost:1", false}, "https://[::1]": {"tcp", "[::1]:2379", true},
		"unix:9": {"tcp", "unix:9", false}, "unix:///run/a": {"unix", "/run/a", false}, "unixs://a:1": {"unix", "a:1", true},
		"": {}, "http://": {}, "unix://": {}, "a:b": {}, "a:70000": {}, "u:p@a:1": {}, "dns://a": {},
	} {
		got, err := parseEndpoint(text, false)
		tc.Same(t, got, want)
		tc.Same(t, err != nil, want == endpoint{})
	}
	var c Client
	c.endpoints.Store(&[]endpoint{{secure: true}})
	tc.Same(t, c.suggested("http://a:1", "b:1"), []endpoint{{"tcp", "b:1", true}})
}

func TestAWriteInSomeShardsHasAnUnknownOutcome(t *testing.T) {
	tc.Check(t, writeError([]error{ErrCompacted, nil}, ErrCompacted))
	tc.Same(t, writeError([]error{ErrCompacted, ErrCompacted}, ErrCompacted), ErrCompacted)
	tc.Same(t, errors.Is(writeError([]error{errTooMany, errTooMany}, nil), ErrOutcomeUnknown), false)
	tc.Is(t, writeError([]error{nil, errTooMany}, nil), ErrOutcomeUnknown)
	tc.Is(t, writeError([]error{outcomeUnknown(errLost), errTooMany}, nil), ErrOutcomeUnknown)
}
