package nftchecks

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// pagedSize is the size of a frame that the kernel does not keep in one linear buffer.
const pagedSize = 4200

// renderings returns one rig for each rendering that the kernel supports. The first rig uses nftables.
func renderings(t testing.TB, ports []checks.Port) []*rig {
	tables := newRig(t, "nftables", ports)
	tables.useTables(t, ports)
	tables.addTCOnlyChecks(t, ports)
	classic := newRig(t, "classic BPF", ports)
	require.NoError(t, classic.useTC(ports, tchook.Anywhere))
	tcx := newRig(t, "eBPF", ports)
	err := tcx.useTC(ports, tchook.OnlyTCX)
	if errors.Is(err, errors.ErrUnsupported) {
		t.Log("skipping tcx:", err)
		return []*rig{tables, classic}
	}
	require.NoError(t, err)
	return []*rig{tables, classic, tcx}
}

// dropping returns those of the ports that drop a frame in one direction.
func (r *rig) dropping(t testing.TB, ports []string, frame []byte, received bool) string {
	var reached map[string]bool
	if received {
		reached = r.send(t, uplink, frame)
	}
	return strings.Join(slices.DeleteFunc(slices.Clone(ports), func(port string) bool {
		return reached[port] || !received && r.send(t, port, frame)[uplink]
	}), " ")
}

func requireSamples(t *testing.T, r *rig) {
	for _, s := range samples() {
		got := r.dropping(t, strings.Fields(s.judged), s.frame, s.received)
		require.Equal(t, s.dropping, got, "%s: %s (received: %v)", r.name, s.name, s.received)
	}
}

// requireAgreement sends a frame from and to all ports, and compares the results of the rigs.
func requireAgreement(t testing.TB, rigs []*rig, ports []checks.Port, frame []byte) {
	var names []string
	for _, p := range ports {
		names = append(names, p.Name)
	}
	for _, received := range []bool{false, true} {
		want := rigs[0].dropping(t, names, frame, received)
		for _, r := range rigs[1:] {
			require.Equal(t, want, r.dropping(t, names, frame, received), "%s differs from %s (received: %v): % x", r.name, rigs[0].name, received, frame[:min(len(frame), 120)])
		}
	}
}

func paged(frame []byte) []byte { return slices.Concat(frame, make([]byte, pagedSize-len(frame))) }

// mutate changes a frame in one of the ways that could make the renderings differ.
func mutate(random *rand.Rand, frame []byte, all []sample) []byte {
	frame = slices.Clone(frame)
	at := random.IntN(len(frame))
	other := all[random.IntN(len(all))].frame
	switch random.IntN(7) {
	case 0:
		frame[at] ^= 1 << random.IntN(8)
	case 1:
		copy(frame[at:], other[min(at, len(other)):][:min(1+random.IntN(16), len(other)-min(at, len(other)))])
	case 2:
		copy(frame, other[:12])
	case 3:
		return frame[:max(at, checks.HeaderSize)]
	case 4:
		return slices.Insert(frame, 12, [][]byte{tag, outerTag}[random.IntN(2)]...)
	case 5: // an IPv6 extension header
		const nextAt, payloadAt = checks.HeaderSize + 6, checks.HeaderSize + 40
		if len(frame) >= payloadAt {
			frame = slices.Insert(frame, payloadAt, options(frame[nextAt])...)
			frame[nextAt] = []byte{hopByHop, 43, fragmentHeader, 51, optionsHeader, 253}[random.IntN(6)]
		}
	case 6: // the flags and the offset of an IPv4 fragment
		if len(frame) >= checks.HeaderSize+8 {
			frame[checks.HeaderSize+6+random.IntN(2)] ^= 1 << random.IntN(8)
		}
	}
	return frame
}

func TestRenderingsAgree(t *testing.T) {
	ports, list := testPorts(), samples()
	rigs := renderings(t, ports)
	for _, r := range rigs {
		requireSamples(t, r)
	}
	for _, s := range list {
		requireAgreement(t, rigs, ports, paged(s.frame))
	}
	for seed := range labtest.Size[uint64](t, 200, 1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		frame := list[random.IntN(len(list))].frame
		for range 1 + random.IntN(3) {
			frame = mutate(random, frame, list)
		}
		requireAgreement(t, rigs, ports, frame)
	}
}

// Without members, the isolation has other rules in nftables, but the same filters in tc.
func TestRenderingsAgreeWithoutMembers(t *testing.T) {
	ports := slices.DeleteFunc(testPorts(), func(p checks.Port) bool { return p.Network.IsValid() })
	rigs := renderings(t, ports)
	for _, s := range samples() {
		requireAgreement(t, rigs, ports, s.frame)
	}
}

// TestShortFrames cuts each sample at every length. A tc program that read beyond the end of a frame would pass it.
func TestShortFrames(t *testing.T) {
	labtest.Heavy(t)
	ports := testPorts()
	rigs := renderings(t, ports)
	sent := map[string]bool{}
	for _, s := range samples() {
		names := strings.Fields(s.judged)
		for size := checks.HeaderSize; size < len(s.frame); size++ {
			frame := s.frame[:size]
			if key := s.judged + string(frame); !sent[key] || s.received {
				sent[key] = true
				want := rigs[0].dropping(t, names, frame, s.received)
				for _, r := range rigs[1:] {
					require.Equal(t, want, r.dropping(t, names, frame, s.received), "%s: %d bytes of %s", r.name, size, s.name)
				}
			}
		}
	}
}

func FuzzRenderingsAgree(f *testing.F) {
	ports := testPorts()
	rigs := renderings(f, ports)
	for _, s := range samples() {
		f.Add(s.frame, false)
	}
	f.Fuzz(func(t *testing.T, frame []byte, long bool) {
		if len(frame) < checks.HeaderSize || len(frame) > pagedSize || bytes.HasPrefix(frame, []byte{1, 0x80, 0xc2}) {
			return // the bridge handles link-local groups before nftables sees them
		}
		if long {
			frame = paged(frame)
		}
		requireAgreement(t, rigs, ports, frame)
	})
}

// TestSavedRuleset saves and loads the tables with nft, as a reboot or a firewall's reload does.
func TestSavedRuleset(t *testing.T) {
	ports := testPorts()
	r := newRig(t, "saved", ports)
	r.useTables(t, ports)
	nfttest.Reload(t, r.ns)
	r.addTCOnlyChecks(t, ports)
	requireSamples(t, r)

	var previous map[string]checks.Port
	require.NoError(t, r.ns.Do(func() error {
		previous = Previous(bridgeName)
		return errors.Join(RemoveFor(bridgeName), RemoveFor(bridgeName))
	}))
	for _, p := range ports {
		require.Equal(t, p.Network, previous[p.Name].Network, p.Name)
		if p.Spoof {
			require.Equal(t, p.MAC, previous[p.Name].MAC, p.Name)
			require.ElementsMatch(t, p.Addrs, previous[p.Name].Addrs, p.Name)
		}
	}
	require.Empty(t, r.dropping(t, []string{"ra", "spoof", "member"}, samples()[2].frame, false), "after RemoveFor")
}
