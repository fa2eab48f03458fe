package corestone

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"corestone.example/corestone/internal/wire"
)

const (
	lookupInterval = 100 * time.Millisecond
	redialInterval = 2 * time.Second
	laneIdleMax    = 5 * time.Second
)

// A router sends the calls of a sharded keyspace over lanes: connections to the cores that lead
// the shards. Any member forwards a call, so a route that is missing or out of date only costs a
// hop, and no call waits for the router.
type router struct {
	client *Client
	routes []route // by shard

	mu      sync.Mutex
	members map[uint64]*lanes
}

type route struct {
	lane        atomic.Pointer[conn]
	term        atomic.Uint64
	isLookingUp atomic.Bool
}

// lanes are the connections to one member. The mutex is held while one is opened.
type lanes struct {
	mu       sync.Mutex
	byCore   map[uint16]*conn
	failedAt time.Time
}

// connFor returns the lane to a shard's leader, or nil.
func (r *router) connFor(shard int) *conn {
	if lane := r.routes[shard].lane.Load(); lane.serves(shard) {
		return lane
	}
	r.doubt(shard)
	return nil
}

func (r *router) onOutcome(k *call, err error) {
	response := k.response
	if err == nil && response.header().Term > r.routes[k.shard].term.Load() || err != nil && leavesOutcomeOpen(err) {
		r.doubt(k.shard)
	}
}

// doubt looks up a shard's leader in the background. If that fails, a later call asks again.
func (r *router) doubt(shard int) {
	if route := &r.routes[shard]; route.isLookingUp.CompareAndSwap(false, true) {
		go func() {
			r.lookUp(shard)
			sleep(r.client.ctx, lookupInterval)
			route.isLookingUp.Store(false)
		}()
	}
}

func (r *router) lookUp(shard int) {
	home := r.client.home.current()
	if home == nil {
		return
	}
	ctx, cancel := context.WithTimeout(home.active, stepTimeout)
	defer cancel()
	l, err := ask(ctx, home, newCall(wire.KeyspaceLeader, control, shard), (*decoder).leader)
	if err == nil && l.member != 0 {
		r.routes[shard].lane.Store(r.laneTo(ctx, home, l.member, shard))
		r.routes[shard].term.Store(l.term)
	}
}

// laneTo returns a connection to the core of a member that runs a shard, or nil.
func (r *router) laneTo(ctx context.Context, home *conn, member uint64, shard int) *conn {
	r.mu.Lock()
	if r.members[member] == nil {
		r.members[member] = &lanes{byCore: map[uint16]*conn{}}
	}
	m := r.members[member]
	r.mu.Unlock()

	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.byCore, func(_ uint16, lane *conn) bool { return lane.active.Err() != nil })
	s := r.client.newSearch(target{})
	s.site.member, s.site.shard = member, shard
	for core, lane := range m.byCore {
		if lane.cores[shard] == core {
			return lane
		}
		s.endpoints = []endpoint{lane.target.endpoint}
	}
	if time.Since(m.failedAt) < redialInterval {
		return nil
	}
	lane, err := s.run(ctx)
	if err != nil {
		s.endpoints = slices.DeleteFunc(r.advertised(ctx, home, member), func(e endpoint) bool {
			return slices.Contains(s.endpoints, e)
		})
		lane, err = s.run(ctx)
	}
	if err != nil {
		m.failedAt = time.Now()
		return nil
	}
	m.byCore[lane.cores[shard]] = lane
	go r.tend(lane)
	return lane
}

// advertised returns a member's own URLs, or none if the list cannot be read.
func (r *router) advertised(ctx context.Context, home *conn, member uint64) []endpoint {
	if _, err := home.logIn(ctx, 0); err != nil {
		return nil
	}
	urls, _ := ask(ctx, home, newCall(wire.MemberList, read, 0, 0), (*decoder).memberURLs)
	return r.client.suggested(urls[member]...)
}

// tend ends the calls that a lane's member cannot serve while another can, and closes a lane
// that no route uses.
func (r *router) tend(lane *conn) {
	isFrozen := false
	for usedAt := time.Now(); time.Since(usedAt) < laneIdleMax; {
		select {
		case <-lane.attention:
		case <-lane.active.Done():
			return
		}
		isSilent := lane.trouble() == silent
		isFrozen = isSilent && (isFrozen || r.client.examine(lane) != noTrouble)
		home := r.client.home.current()
		if lane.isAiling() && isSilent == isFrozen && home != nil && home.hello.MemberID != lane.hello.MemberID {
			lane.giveUpShards(func(shard int) bool { return !lane.serves(shard) && home.serves(shard) })
		}
		for shard := range r.routes {
			if r.routes[shard].lane.Load() == lane {
				usedAt = time.Now()
			}
		}
	}
	lane.retire()
}
