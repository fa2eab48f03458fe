package responses

import (
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type sequence = []*clientv3.WatchResponse

func TestSafeHeadersPass(t *testing.T) {
	for name, all := range map[string]sequence{
		"at the last event":         {response(5, 4, 5), response(6, 6, 6)},
		"just below the next event": {response(8, 5), response(9, 9)},
		"history after a creation":  {created(response(9)), response(4, 4)},
		"history after an error":    {canceled(response(9), 0), response(4, 4)},
		"an event after progress":   {response(8), response(9, 9)},
	} {
		t.Run(name, func(t *testing.T) {
			var p Position
			for _, r := range all {
				tc.Check(t, p.Advance(r))
			}
		})
	}
}

func TestWrongHeadersFail(t *testing.T) {
	const ahead = "a header was ahead of the events: an event of revision 8 came after the header 8"
	const behind = "a header was behind the events: an event of revision 6 came with the header 5"
	for name, c := range map[string]struct {
		before sequence
		last   *clientv3.WatchResponse
		want   string
	}{
		"at the next event":      {sequence{response(8, 5)}, response(9, 8, 9), ahead},
		"of progress":            {sequence{response(8)}, response(8, 8), ahead},
		"before a lower one":     {sequence{response(8, 5), response(6)}, response(8, 8), ahead},
		"before a new creation":  {sequence{response(8, 5), created(response(7))}, response(8, 8), ahead},
		"below its own last one": {nil, response(5, 5, 6), behind},
	} {
		t.Run(name, func(t *testing.T) {
			var p Position
			for _, r := range c.before {
				tc.Check(t, p.Advance(r))
			}
			if err := p.Advance(c.last); err == nil || err.Error() != c.want {
				t.Errorf("got %v, want %s", err, c.want)
			}
		})
	}
}

func TestAHeaderOutlastsAReopening(t *testing.T) {
	var p Position
	tc.Check(t, p.Advance(response(8, 5)))
	p.Open(6)
	tc.Same(t, p.Advance(response(8, 7)) != nil, true)
}

func TestNextIsWhereEtcdsClientResumes(t *testing.T) {
	var p Position
	nextAfter := func(r *clientv3.WatchResponse) int64 {
		tc.Check(t, p.Advance(r))
		return p.Next()
	}
	tc.Same(t, nextAfter(created(response(3))), 3)
	tc.Same(t, nextAfter(response(8, 4, 5)), 6)
	tc.Same(t, nextAfter(response(10)), 11)
	tc.Same(t, nextAfter(canceled(response(30), 15)), 11)
	p.Open(20)
	tc.Same(t, nextAfter(created(response(30))), 20)
}
