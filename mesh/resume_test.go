package mesh

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/bootid"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

func sampleResumeState() resumeState {
	return resumeState{
		Name: 1, Stopped: time.Now(), Targets: []string{"192.0.2.2", "192.0.2.3"},
		Neighbours: []dial.Former{{Name: 2, Addr: netip.MustParseAddrPort("192.0.2.2:6783")}},
	}
}

func TestResumeIgnoresForeignState(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*resumeState)
		used   bool
	}{
		"current":         {func(*resumeState) {}, true},
		"old":             {func(s *resumeState) { s.Stopped = s.Stopped.Add(-maxResumeAge) }, false},
		"from the future": {func(s *resumeState) { s.Stopped = s.Stopped.Add(time.Second) }, false},
		"this boot":       {func(s *resumeState) { s.Boot = bootid.Read("") }, true},
		"another boot":    {func(s *resumeState) { s.Boot = "other" }, false},
		"damaged":         {func(s *resumeState) { s.Neighbours[0].Addr = netip.AddrPort{} }, false},
		"another peer":    {func(s *resumeState) { s.Name = 3 }, false},
		"another mesh":    {func(s *resumeState) { s.Targets = []string{"192.0.2.9"} }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := sampleResumeState()
				c.change(&s)
				r, err := New(withRecord(Config{Name: 1, Plaintext: true, Targets: []string{"192.0.2.2"}}, record.Restart, s.encode(nil)))
				require.NoError(t, err)

				r.Resume()
				require.Nil(t, r.stored(record.Restart))
				require.Equal(t, c.used, len(r.planner.Expected()) == 1)
			})
		})
	}
}

func FuzzParseResumeState(f *testing.F) {
	f.Add(sampleResumeState().encode([]vswitch.MACEntry{{MAC: overlay.MAC{2}, Peer: 2}}))
	f.Add([]byte(`{"neighbours":[{}],"macs":[{}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := parseResumeState(data)
		for _, former := range s.Neighbours {
			require.True(t, err != nil || former.Name.IsValid() && former.Addr.IsValid())
		}
	})
}
