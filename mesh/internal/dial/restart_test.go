package dial

import (
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// The neighbour has dialled from the first target, and has answered at the second. The other targets are
// other peers, although one of them shares its IP address.
var (
	neighbourTargets = []string{"10.0.0.1", "10.0.1.1:6000", "10.0.0.1:6001", "10.0.0.2"}
	neighbourKeys    = []string{"10.0.0.1:6783", "10.0.1.1:6000"}
	otherKeys        = []string{"10.0.0.1:6001", "10.0.0.2:6783"}
)

func plannerWith(t *testing.T, targets []string) *Planner {
	p := NewPlanner(Config{Port: 6783, Discovery: true}, topology.New(&topology.Entry{Name: name(9)}, rand.IntN))
	p.Health = noRevocations{}
	require.NoError(t, p.targets.connect(false, targets, time.Now()))
	return p
}

// noRevocations is the Health for tests that run no search.
type noRevocations struct{ Health }

func (noRevocations) Revoked(peer.Name) bool { return false }

// inboundNeighbour returns the connection of a neighbour that advertises a further address.
func inboundNeighbour() Conn {
	profile := topology.Profile{Addrs: []netip.AddrPort{netip.MustParseAddrPort("203.0.113.1:7000")}, Advertised: true}
	return Conn{Name: name(1), Addr: netip.MustParseAddrPort("10.0.0.1:40000"), Details: profile.Encode()}
}

// storedFormer returns what the previous run has stored about that neighbour.
func storedFormer(t *testing.T) (f Former) {
	p := plannerWith(t, neighbourTargets)
	p.targets.pass(situation{}, time.Now())

	const key = "10.0.1.1:6000"
	require.NoError(t, p.Answered(Conn{Name: name(1), Addr: netip.MustParseAddrPort(key), Outbound: true, Direct: true, Target: key}))

	stored, err := json.Marshal(p.FormerOf(inboundNeighbour()))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(stored, &f))
	return f
}

// dialled runs a pass, and returns the keys of the targets that it starts.
func dialled(p *Planner, s situation, now time.Time) (keys []string) {
	s.reachable = p.topo.Graph().Reaches
	for _, t := range p.targets.pass(s, now) {
		keys = append(keys, t.Key)
	}
	return keys
}

func TestResumeHoldsBackTargetsOfNeighbour(t *testing.T) {
	until := time.Now().Add(time.Minute)

	t.Run("it returns", func(t *testing.T) {
		p := plannerWith(t, neighbourTargets)
		p.Resume(storedFormer(t), until)
		require.ElementsMatch(t, otherKeys, dialled(p, situation{}, time.Now()))
		require.Empty(t, dialled(p, situation{conns: []Conn{inboundNeighbour()}}, until))
	})

	t.Run("it stays away", func(t *testing.T) {
		p := plannerWith(t, neighbourTargets)
		p.Resume(storedFormer(t), until)
		require.ElementsMatch(t, otherKeys, dialled(p, situation{}, time.Now()))
		require.ElementsMatch(t, neighbourKeys, dialled(p, situation{}, until))
	})

	t.Run("it has given up", func(t *testing.T) {
		f := storedFormer(t)
		f.Dials = false

		p := plannerWith(t, neighbourTargets)
		p.Resume(f, until)
		require.Subset(t, dialled(p, situation{}, time.Now()), neighbourKeys)
	})
}

// The neighbours cannot dial a peer that has returned at a new address.
func TestResumeWithoutTargets(t *testing.T) {
	leaf := topology.Profile{Leaf: true}
	conns := []Conn{
		{Name: name(1), Addr: netip.MustParseAddrPort("10.0.0.1:40000")},
		{Name: name(2), Addr: netip.MustParseAddrPort("10.0.0.2:40000"), Details: leaf.Encode()},
		{Name: name(3), Addr: netip.MustParseAddrPort("10.0.0.3:40000")},
	}
	before := plannerWith(t, []string{"10.0.0.3"})
	for _, c := range conns {
		before.Connected(c)
	}
	before.Forget([]string{"10.0.0.3"})

	p := plannerWith(t, nil)
	until := time.Now().Add(time.Minute)
	for _, c := range conns {
		p.Resume(before.FormerOf(c), until)
	}

	s := situation{lost: p.lostAddresses}
	require.Empty(t, dialled(p, s, time.Now()))
	require.Equal(t, []string{"10.0.0.1:6783"}, dialled(p, s, until))
}
