package vswitch_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// leafParent is the forwarder of peer A. It floods the frames of peer B to peer C and to two leaves.
type leafParent struct {
	*vswitch.Forwarder
	now time.Time
}

const (
	firstLeaf  peer.Name = 0x0a0000000011
	secondLeaf peer.Name = 0x0a0000000012
)

type routesWithLeaves struct{ overlaytest.Routes }

var _ overlay.MeshRoutes = routesWithLeaves{}

func (routesWithLeaves) Sparse() bool    { return false }
func (routesWithLeaves) HasLeaves() bool { return true }

func (routesWithLeaves) PeerState(name peer.Name) overlay.PeerState {
	return overlay.PeerState{Alive: true, Leaf: name == firstLeaf || name == secondLeaf}
}

func newLeafParent() *leafParent {
	p := &leafParent{Forwarder: vswitch.NewForwarder(peerA), now: time.Now()}
	p.SetRoutes(routesWithLeaves{overlaytest.Routes{
		Hops: map[peer.Name]peer.Name{peerB: peerB, peerC: peerC, firstLeaf: firstLeaf, secondLeaf: secondLeaf},
		Floods: map[peer.Name][]peer.Name{
			peerA: {peerB, peerC, firstLeaf, secondLeaf},
			peerB: {peerC, firstLeaf, secondLeaf},
		},
	}})

	for _, at := range []peer.Name{peerA, peerB, peerC, peerD, firstLeaf} {
		p.ask(at, addressAt(at), addressAt(at))
	}
	return p
}

func addressAt(at peer.Name) string { return fmt.Sprint("10.0.0.", byte(at)) }

// ask passes the forwarder a request from the container at a peer, and returns the leaves that get it.
func (p *leafParent) ask(from peer.Name, sender, target string) []peer.Name {
	frame := arpRequest(fmt.Sprintf("02:00:00:00:00:%02x", byte(from)), sender, target)
	d := p.ReceivedFrame(p.now, from, peerA, frame)
	if from == peerA {
		d = p.CapturedFrame(p.now, frame)
	}

	resolved := p.Resolve(p.now, from, frame, d)
	if slices.Contains(resolved.Flood, peerC) != slices.Contains(d.Flood, peerC) || resolved.Local != d.Local {
		panic("only leaves may be left out")
	}

	var leaves []peer.Name
	for _, hop := range resolved.Flood {
		if (routesWithLeaves{}).PeerState(hop).Leaf {
			leaves = append(leaves, hop)
		}
	}
	return leaves
}

func TestLeavesAreSparedRequestsForOtherHosts(t *testing.T) {
	both, sender := []peer.Name{firstLeaf, secondLeaf}, addressAt(peerB)
	for name, c := range map[string]struct {
		sender, target string
		want           []peer.Name
	}{
		"target on another host":      {sender, addressAt(peerC), nil},
		"target on this host":         {sender, addressAt(peerA), nil},
		"target on a leaf":            {sender, addressAt(firstLeaf), []peer.Name{firstLeaf}},
		"target is unreachable":       {sender, addressAt(peerD), both},
		"target is unknown":           {sender, "10.0.0.99", both},
		"sender is new":               {"10.0.0.98", addressAt(peerC), both},
		"gratuitous ARP":              {sender, sender, both},
		"duplicate address detection": {"0.0.0.0", addressAt(peerC), both},
	} {
		require.Equal(t, c.want, newLeafParent().ask(peerB, c.sender, c.target), name)
	}
}

func TestRetransmissionFindsAddressThatMovedToLeaf(t *testing.T) {
	p := newLeafParent()
	require.Empty(t, p.ask(peerB, addressAt(peerB), addressAt(peerC)))

	p.now = p.now.Add(time.Second)
	require.Len(t, p.ask(peerB, addressAt(peerB), addressAt(peerC)), 2)
}

func TestLeavesGetFewUnansweredRequests(t *testing.T) {
	// repeat sends a request each second for two minutes, and returns how many requests each leaf has got.
	repeat := func(p *leafParent, from peer.Name, target string) map[peer.Name]int {
		got := map[peer.Name]int{}
		for range 120 {
			for _, leaf := range p.ask(from, addressAt(from), target) {
				got[leaf]++
			}
			p.now = p.now.Add(time.Second)
		}
		return got
	}

	for _, from := range []peer.Name{peerA, peerB} {
		p := newLeafParent()
		require.Equal(t, map[peer.Name]int{firstLeaf: 6, secondLeaf: 6}, repeat(p, from, "10.0.0.99"))

		p.now = p.now.Add(10 * time.Second)
		require.Len(t, p.ask(from, addressAt(from), "10.0.0.99"), 2, "a new attempt")
	}

	got := repeat(newLeafParent(), peerB, addressAt(firstLeaf))
	require.Equal(t, map[peer.Name]int{firstLeaf: 120, secondLeaf: 6}, got, "the owner gets all requests")
}

// scan has some containers at peer B ask for a new address each millisecond, for 20 seconds. It calls
// eachSecond meanwhile, and returns how many requests the leaves have got.
func (p *leafParent) scan(containers int, eachSecond func(second int)) (passed int) {
	for i := range 20_000 {
		n := i % containers
		mac := fmt.Sprintf("02:00:00:00:01:%02x", n)
		frame := arpRequest(mac, fmt.Sprint("10.0.1.", n+1), fmt.Sprintf("10.1.%d.%d", i/256, i%256))
		d := p.Resolve(p.now, peerB, frame, p.ReceivedFrame(p.now, peerB, peerA, frame))
		if i >= containers && slices.Contains(d.Flood, firstLeaf) { // the first frame of a new sender always passes
			passed++
		}

		p.now = p.now.Add(time.Millisecond)
		if i%1000 == 999 {
			eachSecond(i / 1000)
		}
	}
	return passed
}

func TestLeavesGetLittleOfScans(t *testing.T) {
	p := newLeafParent()
	require.InDelta(t, 256+200, p.scan(50, func(int) {}), 2)
	require.Equal(t, []peer.Name{firstLeaf}, p.ask(peerB, addressAt(peerB), addressAt(firstLeaf)))
}

func TestScanDoesNotBlockOtherSenders(t *testing.T) {
	p := newLeafParent()
	passed := p.scan(1, func(second int) {
		require.Len(t, p.ask(peerB, addressAt(peerB), fmt.Sprint("10.2.0.", second+1)), 2)
	})
	require.InDelta(t, 64+40, passed, 2)
}
