package responses

import (
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
)

func TestANoticeIsExcusedOnlyByEvidence(t *testing.T) {
	const stopped, behind, healthy = 1, 2, 3
	evidence := Evidence{Stopped: []uint64{stopped}, Behind: []uint64{behind}}
	for name, c := range map[string]struct {
		notice    Notice
		isExcused bool
	}{
		"a stop, below the compact revision": {Notice{Member: stopped, Next: 9, CompactRevision: 10}, true},
		"a stop, at the compact revision":    {Notice{Member: stopped, Next: 10, CompactRevision: 10}, false},
		"a stop, without a compaction":       {Notice{Member: stopped, Next: 9, RequiresLeader: true}, false},
		"a stop, to our client":              {Notice{Member: stopped, Next: 9, CompactRevision: 10, IsOurs: true}, false},
		"behind, with a required leader":     {Notice{Member: behind, Next: 11, CompactRevision: 10, RequiresLeader: true}, true},
		"behind, without a required leader":  {Notice{Member: behind, Next: 9, CompactRevision: 10}, false},
		"behind, to our client":              {Notice{Member: behind, RequiresLeader: true, IsOurs: true}, false},
		"another member":                     {Notice{Member: healthy, Next: 9, CompactRevision: 10, RequiresLeader: true}, false},
	} {
		t.Run(name, func(t *testing.T) {
			tc.Same(t, evidence.Excuses(c.notice), c.isExcused)
			tc.Same(t, Evidence{}.Excuses(c.notice), false)
		})
	}
}
