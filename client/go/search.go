package corestone

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A search looks for the member that serves a site best. It tries the addresses in turn, and
// starts the next attempt when one has ended or is slow.
type search struct {
	client    *Client
	site      site
	endpoints []endpoint
	last      target // the search begins after it

	// found has every address, with the other cluster that responded there, if any.
	found map[target]cluster
}

// A finding is the result of one step: an endpoint's addresses, a connection or an error.
type finding struct {
	step    target
	targets []target
	conn    *conn
	err     error
}

func (c *Client) newSearch(last target) *search {
	return &search{c, *c.site.Load(), *c.endpoints.Load(), last, map[target]cluster{}}
}

// run returns an *Error only for a refusal that every member would repeat, or if it found no member
// but one that is too old.
func (s *search) run(ctx context.Context) (*conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var steps []target
	for _, e := range startAfter(s.endpoints, s.last.endpoint) {
		steps = append(steps, target{endpoint: e})
	}
	var best *conn
	var failures []string
	var tooOld error
	findings := make(chan finding)
	for running := 0; running+len(steps) > 0 && ctx.Err() == nil; {
		if len(steps) > 0 {
			go s.take(ctx, steps[0], findings)
			steps, running = steps[1:], running+1
		}
		select {
		case f := <-findings:
			running--
			steps = append(startAfter(f.targets, s.last), steps...)
			s.record(f)
			if best = better(best, f.conn); best != nil && (best.trouble() == noTrouble || s.site.member != 0) {
				return best, nil
			}
			if errors.Is(f.err, ErrMemberTooOld) {
				tooOld = fmt.Errorf("%s: %w", f.step.name, f.err)
			} else if best == nil && refusalIn(f.err).Code != 0 && !isTransient(f.err) {
				return nil, f.err
			}
			if f.err != nil {
				failures = append(failures, fmt.Sprintf("%s: %v", f.step.name, f.err))
			}
		case <-time.After(patience):
			if len(steps) == 0 && best != nil {
				return best, nil
			}
		case <-ctx.Done():
		}
	}
	if best != nil {
		return best, nil
	}
	if tooOld != nil {
		return nil, tooOld
	}
	err := errors.New(strings.Join(append([]string{"corestone: no member is reachable"}, failures...), "; "))
	if ctx.Err() != nil {
		err = gaveUp(ctx, err)
	}
	return nil, err
}

// take resolves a step without an address, and dials any other.
func (s *search) take(ctx context.Context, step target, findings chan<- finding) {
	f := finding{step: step}
	if step.address == "" {
		f.targets, f.err = s.client.resolve(ctx, step.endpoint)
	} else {
		f.conn, f.err = s.client.dial(ctx, step, s.site)
	}
	select {
	case findings <- f:
	case <-ctx.Done():
		if f.conn != nil {
			f.conn.close()
		}
	}
}

func (s *search) record(f finding) {
	for _, t := range f.targets {
		s.found[t] = cluster{}
	}
	if stranger := (strangerError{}); errors.As(f.err, &stranger) {
		s.found[f.step] = stranger.cluster
	}
}

// better returns the better connection or else the first, and closes the other. Either may be nil.
func better(a, b *conn) *conn {
	if a == nil || b != nil && b.trouble() < a.trouble() {
		a, b = b, a
	}
	if b != nil {
		b.close()
	}
	return a
}

func startAfter[T comparable](list []T, last T) []T {
	i := slices.Index(list, last) + 1
	return slices.Concat(list[i:], list[:i])
}

// majority returns the other cluster to which most endpoints have led.
func (s *search) majority() (cluster, bool) {
	for _, other := range s.found {
		votes := 0
		for _, e := range s.endpoints {
			if other != (cluster{}) && s.leadsTo(e, other) {
				votes++
			}
		}
		if 2*votes > len(s.endpoints) {
			return other, true
		}
	}
	return cluster{}, false
}

// leadsTo counts each address family by itself, because members often listen in only one.
func (s *search) leadsTo(e endpoint, other cluster) bool {
	lead := map[bool]int{}
	for t, found := range s.found {
		if isV6 := strings.HasPrefix(t.address, "["); t.endpoint == e && found.matches(other) {
			lead[isV6]++
		} else if t.endpoint == e {
			lead[isV6]--
		}
	}
	return lead[false] > 0 || lead[true] > 0
}

// searchAnywhere also finds a new cluster, if most endpoints lead to it and no member of the
// client's own cluster serves. That connection has a new stay.
func (c *Client) searchAnywhere(last target) (*conn, error) {
	s := c.newSearch(last)
	own, err := s.run(c.ctx)
	other, exists := s.majority()
	if !exists || own != nil && own.trouble() == noTrouble {
		return own, err
	}
	s = c.newSearch(last)
	s.site.stay, s.site.cluster, s.site.keyspaceID = newStay(c.ctx), other, 0
	found, err := s.run(c.ctx)
	if err == nil {
		err = found.checkReadable()
	}
	switch {
	case err == nil && own != nil:
		own.close()
		fallthrough
	case err == nil:
		return found, nil
	case own != nil:
		err = nil
	case refusalIn(err).Code == codeNotFound:
		// A restored cluster gets its keyspaces only after it has started.
		err = fmt.Errorf("corestone: the endpoints lead to a new cluster: %v", err)
	}
	s.site.stay.end()
	return own, err
}

// checkReadable fails while a shard is missing or is being restored. That needs no login.
func (c *conn) checkReadable() error {
	ctx, cancel := context.WithTimeout(c.open, stepTimeout)
	defer cancel()
	for shard := range c.cores {
		// Every shard accepts a range, unlike a single key.
		k := rangeCall(shard, RangeRequest{Key: "health", End: "health\x01", Serializable: true, CountOnly: true})
		_, err := ask(ctx, c, k, (*decoder).rangeResponse)
		r := refusalIn(err)
		if err != nil && (r.Code == 0 || r.Code == codeNotFound || r.Code == codeUnavailable ||
			strings.HasPrefix(r.Message, "corestone: the keyspace is being restored")) {
			return fmt.Errorf("corestone: the endpoints lead to a new cluster, which is not ready: %v", err)
		}
	}
	return nil
}
