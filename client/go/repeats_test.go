package corestone

import (
	"context"
	"encoding/binary"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"corestone.example/corestone/internal/wire"
)

// These tests script a member that takes stamps.

func stampingFake(t *testing.T) *fake {
	m := newFake(t, cluster{1, 1})
	m.epoch.Store(7)
	return m
}

func (r request) stamp() (s stamp, isRepeat bool) {
	field := func(number int) uint64 { return binary.LittleEndian.Uint64(r.body[len(r.body)-32+8*number:]) }
	return stamp{field(0), field(1), field(2), field(2) - field(3)&0xffff}, field(3)>>16 == 1
}

func (r request) settle(epoch int64, err error) {
	r.send(wire.Settled, wire.AppendText(wire.AppendSizes(wire.AppendInts(nil, epoch), int(refusalIn(err).Code)), err.Error()))
}

func TestStampsAndProofsMatchTheVectors(t *testing.T) {
	frames, trailer := vectors(t), wire.Trailer{}
	stamp{writer: 1, epoch: 2, sequence: 4, floor: 3}.encode(&trailer, true)
	put := frames["Put-repeats"]
	tc.Same(t, trailer[:], put[len(put)-32:])
	body := func(name string) *decoder { return new(conn).decoder(frames[name+"-repeats"][32:]) }
	epochs := make([]atomic.Uint64, 1)
	tc.Same(t, body("ConditionsReply").reports(epochs), []byte{noLeader})
	tc.Same(t, epochs[0].Load(), 5)
	tc.Same(t, body("AuthenticateReply").proof()[31], 4)
	settled := body("Settled")
	tc.Same(t, settled.Uint(8), 6)
	tc.Is(t, settled.refusal(), errForgotten)
}

func TestTheFloorIsTheOldestOpenWrite(t *testing.T) {
	var s stamper
	first, slow := s.begin(1), s.begin(1)
	s.end(first)
	for range writeWindow - 1 {
		next := s.begin(1)
		tc.Same(t, []uint64{next.writer, next.floor}, []uint64{slow.writer, slow.sequence})
		s.end(next)
	}
	other := s.begin(1)
	s.end(slow)
	tc.Same(t, other.writer == slow.writer, false)
	tc.Same(t, s.begin(1).floor, other.sequence)
}

func TestAWriteIsRepeatedUntilTheLogHasSettledIt(t *testing.T) {
	denied := &Error{7, "etcdserver: permission denied"}
	for name, test := range map[string]struct {
		end       func(request)
		want      error
		isUnknown bool
	}{
		"applied":           {func(r request) { r.reply(2, 1, 0) }, nil, false},
		"refused":           {func(r request) { r.settle(7, denied) }, denied, false},
		"forgotten":         {func(r request) { r.settle(8, errForgotten) }, errForgotten, true},
		"refused by member": {func(r request) { r.refuse(denied) }, ErrOutcomeUnknown, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := stampingFake(t)
			put, sent := begin(m.ctx, m.connect().Put, PutRequest{Key: "k"}), m.expect(wire.Put)
			first, isRepeat := sent.stamp()
			tc.Same(t, isRepeat, false)
			sent.socket.Close()
			for _, refusal := range []error{ErrNoLeader, errTooMany, nil} {
				sent = m.expect(wire.Put)
				again, isRepeat := sent.stamp()
				if tc.Same(t, []any{again, isRepeat}, []any{first, true}); refusal != nil {
					sent.refuse(refusal)
				}
			}
			test.end(sent)
			err := tc.ErrorOf(put())
			tc.Is(t, err, test.want)
			tc.Same(t, []bool{errors.Is(err, ErrOutcomeUnknown), refusalIn(err).Code == codeUnavailable}, []bool{test.isUnknown, test.isUnknown})
		})
	}
}

func TestAWriteInDoubtWaitsForALeaderAlthoughItRequiresOne(t *testing.T) {
	t.Parallel()
	m := stampingFake(t)
	put, sent := begin(WithRequireLeader(m.ctx), m.connect().Put, PutRequest{Key: "k"}), m.expect(wire.Put)
	m.condition.Store(noLeader)
	sent.socket.Close()
	m.expect(wire.Put).refuse(ErrNoLeader)
	m.expect(wire.Put).reply(2, 1, 0)
	tc.Must(put())(t)
}

func TestAFirstCopyThatIsRefusedAsForgottenGetsANewStamp(t *testing.T) {
	t.Parallel()
	m := stampingFake(t)
	put, sent := begin(m.ctx, m.connect().Put, PutRequest{Key: "k"}), m.expect(wire.Put)
	first, _ := sent.stamp()
	m.epoch.Store(9)
	sent.settle(9, errForgotten)
	sent = m.expect(wire.Put)
	second, isRepeat := sent.stamp()
	tc.Same(t, []bool{second.writer == first.writer, isRepeat}, []bool{false, false})
	sent.reply(2, 1, 0)
	tc.Must(put())(t)
}

func TestAWriteIsNotRepeatedAsAnotherUser(t *testing.T) {
	t.Parallel()
	m, proof := stampingFake(t), []int64{1, 2, 3, 4}
	var user atomic.Value
	user.Store("ann")
	connecting := begin(m.ctx, Connect, Config{
		Endpoints: []string{m.address()}, Credentials: func() (string, string) { return user.Load().(string), "word" },
	})
	m.expect(wire.Authenticate).reply(append([]int64{1, 1}, proof...)...)
	c := tc.Must(connecting())(t)
	defer c.Close()
	put, sent := begin(m.ctx, c.Put, PutRequest{Key: "k"}), m.expect(wire.Put)
	user.Store("bob")
	sent.socket.Close()
	login := m.expect(wire.Authenticate)
	tc.Same(t, login.body, wire.AppendInts(wire.AppendText(wire.AppendText(nil, "bob"), "word"), proof...))
	login.reply(1, 1)
	tc.Is(t, tc.ErrorOf(put()), ErrOutcomeUnknown)
	tc.Same(t, len(m.requests), 0)
}

func TestAMemberWithoutAnEpochGetsAGrantAndARevocationAgain(t *testing.T) {
	ctx, c, m := oneFake(t)
	starting := begin(ctx, func(ctx context.Context, name string) (*Session, error) { return c.NewSessionFor(ctx, name, time.Hour) }, "lock")
	grant := m.expect(wire.LeaseGrant)
	arrivedAt, id := time.Now(), int64(binary.LittleEndian.Uint64(grant.body))
	grant.socket.Close()
	m.expect(wire.LeaseGrant).refuse(errLeaseExists)
	m.expect(wire.LeaseKeepAlive).reply(1, 1, id, 3600)
	s := tc.Must(starting())(t)
	tc.Same(t, s.Deadline().Before(arrivedAt.Add(time.Hour-time.Hour/1000)), true)

	revoke := begin(ctx, c.Revoke, s.Lease())
	m.expect(wire.LeaseRevoke).socket.Close()
	m.expect(wire.LeaseRevoke).refuse(ErrLeaseNotFound)
	tc.Must(revoke())(t)
}

func TestASlowGrantIsRenewedOrBeginsAgain(t *testing.T) {
	ctx, c, m := oneFake(t)
	granting := begin(ctx, c.Grant, time.Second)
	for id, renewed := range []int64{0, 3600} {
		grant := m.expect(wire.LeaseGrant)
		time.Sleep(time.Second / 2)
		grant.reply(1, 1, int64(id+1), 1)
		m.expect(wire.LeaseKeepAlive).reply(1, 1, int64(id+1), renewed)
	}
	tc.Same(t, tc.Must(granting())(t).ID, 2)
}

func TestAWatchJoinsFragmentsAndStandsInASelect(t *testing.T) {
	t.Parallel()
	m, frames := stampingFake(t), vectors(t)
	opening, create := begin(m.ctx, m.connect().Watch, WatchRequest{Key: "a", End: "z"}), m.expect(wire.WatchCreate)
	create.reply(6, 8)
	w := tc.Must(opening())(t)
	m.expect(wire.History)
	ready, fragment := w.Ready(), frames["WatchFragment-repeats"][32:]
	create.send(wire.WatchFragment, fragment)
	tc.Same(t, m.expect(wire.WatchCredit).body, wire.AppendInts(nil, int64(len(fragment)-headerSize-4)))
	select {
	case <-ready:
		t.Fatal("half a revision is ready")
	default:
	}
	create.send(wire.WatchEvents, frames["WatchEvents-repeats"][32:])
	<-ready
	tc.Same(t, len(tc.Must(w.Next())(t).Events), 2)
	ready = w.Ready()
	w.Close()
	<-ready
}

func TestALockThatGetsNoWatchIsPolled(t *testing.T) {
	ctx, c, m := oneFake(t)
	starting := begin(ctx, c.NewSession, time.Hour)
	m.expect(wire.LeaseGrant).reply(1, 1, 7, 3600)
	locking := begin(ctx, tc.Must(starting())(t).Lock, "lock")
	m.expect(wire.Txn).reply(5, 1, 1<<32)
	for range 3 {
		m.expect(wire.Range).send(wire.Range.Reply(), listOf(1, "lock/7"))
		m.expect(wire.WatchCreate).refuse(errTooManyWatches)
	}
	lock := tc.Must(locking())(t)
	tc.Check(t, lock.Err())
	m.expect(wire.Range).send(wire.Range.Reply(), listOf(0))
	<-lock.Done()
}
