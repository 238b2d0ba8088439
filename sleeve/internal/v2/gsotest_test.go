package v2

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

// TestGSOTest runs a link over paths that drop some datagrams. The offload is turned off only where trains never pass although
// single datagrams do.
func TestGSOTest(t *testing.T) {
	for name, tt := range map[string]struct {
		drops  func(test int, train bool) bool // of datagrams of the full length, by the number of the test
		singly bool
	}{
		"all pass":             {drops: func(int, bool) bool { return false }},
		"no train passes":      {drops: func(_ int, train bool) bool { return train }, singly: true},
		"some trains pass":     {drops: func(test int, train bool) bool { return train && test%gsoTries != 0 }},
		"only trains pass":     {drops: func(_ int, train bool) bool { return !train }},
		"nothing long passes":  {drops: func(int, bool) bool { return true }},
		"a filter comes later": {drops: func(test int, train bool) bool { return train && test > 3 }, singly: true},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Unix(1, 0)
			m := newMachine(overlay.Params{Outbound: true, RemoteAddr: linktest.AddrA}, netip.Addr{}, 100)
			m.gso.tested = true
			m.confirm(now)
			m.receiveHello(now)
			tests, told := 0, 0
			for end := now.Add(20 * time.Minute); now.Before(end); now = now.Add(10 * time.Millisecond) {
				m.tick(now)
				for _, a := range m.take(nil) {
					switch single := m.gso.single; a.kind {
					case queryPathMTU:
						m.systemMTU(now, 1500)
					case sendSingly:
						told++
					case sendTrain:
						tests++
						if !tt.drops(tests, true) {
							m.receivePong(now, a.seq, a.size)
						}
					case sendPing:
						if a.seq != single || !tt.drops(tests, false) {
							m.receivePong(now, a.seq, a.size)
						}
					}
				}
			}
			require.Positive(t, tests)
			require.Less(t, tests, 500, "it costs little")
			require.Equal(t, tt.singly, m.gso.singly)
			require.Equal(t, tt.singly, told > 1, "and is repeated, since the socket forgets")
		})
	}
}

// TestWritesAskForProbes checks that a link tests the path for whatever it has written to the socket.
func TestWritesAskForProbes(t *testing.T) {
	packets := func(count, length int) []overlay.Frame {
		frame := overlay.Frame{Data: linktest.IPFrame(t, length, false, false), Src: linktest.A, Dst: linktest.B}
		return slices.Repeat([]overlay.Frame{frame}, count)
	}

	const both = sentLongFrames | sentTrain
	for name, tt := range map[string]struct {
		frames []overlay.Frame
		want   demand
	}{
		"a short frame":                  {packets(1, 100), 0},
		"a long frame":                   {packets(1, 1000), sentLongFrames},
		"two long frames":                {packets(2, 1000), both},
		"a frame that is fragmented":     {packets(1, 10_000), both},
		"short frames in one datagram":   {packets(10, 100), sentLongFrames},
		"short frames in many datagrams": {packets(30, 100), both},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEnds(t, &[32]byte{1}, fastAES)
			e.a.Params.FastFailover = true

			e.send(tt.frames...)
			require.Equal(t, tt.want, e.a.demand.Load()&both)
		})
	}
}
