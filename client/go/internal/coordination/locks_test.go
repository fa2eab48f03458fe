package coordination

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
)

const (
	busy     = "{busy}"     // changes hands all the time
	election = "{election}" // does so too
	kept     = "{kept}"     // is held through every fault, while the others wait
	stranded = "{stranded}" // its first holder is cut off from all members

	// Each new leader may give that holder's lease its whole time again.
	takeoverMax = time.Minute
)

type contender struct {
	*site
	client  *corestone.Client
	session *corestone.Session
}

// startContenders starts a client at each member, including the learner.
func (s *site) startContenders() {
	var all []contender
	for _, m := range s.cluster.Members {
		all = append(all, s.newContender(tc.Client, m))
	}
	keeper, heir, loser := oneOf(s.random, all), oneOf(s.random, all), s.newContender(tc.Stranded, s.cluster.Members[0])
	held, doomed := tc.Must(keeper.acquire(s.ctx, kept))(s.t), tc.Must(loser.acquire(s.ctx, stranded))(s.t)
	delay := upTo(s.random, 5*time.Second)
	s.expect("the takeover", 1, takeoverMax)
	s.spawn(kept, func() error { return hold(held, time.Hour) })
	s.spawn(stranded, func() error { return loser.lose(doomed, heir, delay) })
	s.spawn("the observer", heir.observe)
	for _, c := range all {
		for _, name := range []string{busy, election} {
			random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
			s.expect(name, 1, 0)
			s.spawn(name, func() error { return c.compete(name, random) })
		}
		s.spawn("the wait for "+kept, func() error { return tc.ErrorOf(c.acquire(s.ctx, kept)) })
	}
}

func (s *site) newContender(caller tc.Caller, m *tc.Member) contender {
	c := s.connect(caller, m)
	return contender{s, c, prepare(s, c.NewSession, ttl)}
}

// hold returns an error if Done reports the lock's loss within the time.
func hold(l *corestone.Lock, d time.Duration) error {
	select {
	case <-l.Done():
		return l.Err()
	case <-time.After(d):
		return nil
	}
}

// A lock never becomes valid again, so two are valid at once only if an earlier one still is here.
func (c contender) acquire(ctx context.Context, name string) (l *corestone.Lock, err error) {
	if name == election {
		l, err = c.session.Campaign(ctx, name, []byte("leader"))
	} else {
		l, err = c.session.Lock(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	c.locksMu.Lock()
	defer c.locksMu.Unlock()
	for _, earlier := range c.locks[name] {
		c.require(earlier.Err() != nil, "%s has two holders", name)
	}
	c.locks[name] = append(c.locks[name], l)
	c.require(c.reach(name, l.Token()) < l.Token(), "the token of %s has not risen", name)
	return l, nil
}

func (c contender) compete(name string, random *rand.Rand) error {
	for {
		// Some give up waiting, which must leave no key in the queue.
		patience := oneOf(random, []time.Duration{upTo(random, 2*time.Second), time.Hour, time.Hour, time.Hour})
		ctx, cancel := context.WithTimeout(c.ctx, patience)
		l, err := c.acquire(ctx, name)
		if cancel(); errors.Is(err, context.DeadlineExceeded) {
			continue
		} else if err != nil {
			return err
		}
		work := upTo(random, 2*time.Second)
		c.expect(name, l.Token()+1, work+recoveryMax)
		if name == election {
			c.expect("the observer", l.Token(), 0)
		}
		if !c.writeFenced(name, l) {
			return errors.New("the holder's write was refused")
		}
		if err := hold(l, work); err != nil {
			return err
		}
		// With the context that has ended, the release happens in the background.
		if random.IntN(2) == 0 {
			l.Unlock(ctx)
		} else if err := l.Unlock(c.ctx); err != nil {
			return err
		}
	}
}

func (c contender) writeFenced(name string, l *corestone.Lock) bool {
	response, _ := insist(c.site, c.client.Txn, corestone.TxnRequest{
		If: []corestone.Compare{l.Compare()}, Then: []corestone.Op{corestone.PutRequest{Key: "fenced/" + name}},
	})
	return response.Succeeded
}

// lose keeps its lock while it is cut off and the heir takes over, and then tries to use it.
func (c contender) lose(l *corestone.Lock, heir contender, delay time.Duration) error {
	time.Sleep(delay)
	c.trace("a holder is cut off")
	c.cluster.Strand(tc.Flow{IsCut: true})
	inherited, err := heir.acquire(c.ctx, stranded)
	if err != nil {
		return err
	}
	c.require(hold(l, pollInterval) != nil, "the holder was not notified")
	c.trace("that holder has lost its lock, and comes back")
	c.cluster.Strand(tc.Flow{})
	c.require(!c.writeFenced(stranded, l) && l.Err() != nil, "the lost lock still works")
	c.reach("the takeover", 1)
	return hold(inherited, time.Hour)
}

func (c contender) observe() error {
	for leader, err := range c.client.Observe(c.ctx, election) {
		if err != nil {
			return err
		}
		c.require(c.reach("the observer", leader.CreateRevision) < leader.CreateRevision, "the observer saw an earlier leader")
	}
	return nil
}
