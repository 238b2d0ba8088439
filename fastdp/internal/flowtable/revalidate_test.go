package flowtable

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/peer"
)

// neighbours are all in the same state.
type neighbours struct{ reachable, ended, back bool }

func (n neighbours) Reachable(peer.Name) bool    { return n.reachable }
func (n neighbours) LinkEnded(peer.Name) bool    { return n.ended }
func (n neighbours) SetsUpTunnel(peer.Name) bool { return n.back }

func (neighbours) Standing(translate.Action) translate.Standing { return translate.Uncertain }
func (neighbours) Sparse() bool                                 { return false }
func (neighbours) Renewed(netip.Addr) time.Time                 { return time.Time{} }
func (neighbours) Evicted(peer.Name, netip.Addr) bool           { return false }

func (neighbours) Misdirected(a translate.Action) bool {
	return a.Dst != 0 && a.VNI.Dst() != testbed.ID(a.Dst)
}

// TestRevalidate checks the outcome for flows after a new result.
func TestRevalidate(t *testing.T) {
	out := func(port uint32) translate.Action { return translate.Action{Kind: translate.Output, Port: port} }
	old := []translate.Action{out(1), {Kind: translate.OutputTunnel, Port: 3, VNI: 5, Outer: translate.Outer{Src: testbed.SelfAddr, Dst: testbed.AddrB}, Hop: testbed.NameB}}
	gone, there, behind := neighbours{ended: true}, neighbours{reachable: true}, neighbours{reachable: true, ended: true}
	now := testbed.Epoch
	e := func() *Entry { return &Entry{Actions: slices.Clone(old)} }
	check := func(e *Entry, v translate.Result, n neighbours, want Outcome, steps []translate.Action) {
		t.Helper()
		j, got := revalidate(e, translate.FlowKey{}, v, now, translate.Hold{Neighbours: n, Limit: 10 * time.Second})
		require.Equal(t, want, j)
		if want == Replace {
			require.True(t, translate.SameActions(steps, got.Actions), "%v", got.Actions)
			e.Actions = got.Actions
		}
	}
	check(e(), translate.Result{Actions: old}, there, Keep, nil)
	check(e(), translate.Result{Stale: true}, there, Remove, nil)
	check(e(), translate.Result{SlowPath: true}, there, Remove, nil)
	check(e(), translate.Result{Actions: old[:1]}, there, Replace, old[:1]) // the neighbour is there, but others send to it
	check(e(), translate.Result{Transient: true}, there, Remove, nil)
	check(&Entry{Expires: now.Add(time.Second)}, translate.Result{Transient: true}, there, Keep, nil)
	check(&Entry{Expires: now.Add(time.Second)}, translate.Result{Actions: old}, there, Replace, old)

	lost := e()
	check(lost, translate.Result{Transient: true, Unreachable: true}, gone, Keep, nil)
	check(lost, translate.Result{Actions: old[:1]}, gone, Keep, nil)
	check(lost, translate.Result{Actions: []translate.Action{out(2)}}, gone, Replace, []translate.Action{out(2), old[1]})
	now = now.Add(11 * time.Second)
	check(lost, translate.Result{Actions: []translate.Action{out(2)}}, gone, Replace, []translate.Action{out(2)})
	lost = e()
	check(lost, translate.Result{Transient: true, Unreachable: true}, gone, Keep, nil)
	check(lost, translate.Result{Actions: old}, there, Keep, nil)
	require.False(t, lost.Keeps, "it works again")

	restarted, user := e(), []translate.Action{out(2)}
	check(restarted, translate.Result{Transient: true, Unreachable: true}, gone, Keep, nil)
	now = now.Add(translate.SettleTime + time.Second)
	check(restarted, translate.Result{Actions: user}, neighbours{reachable: true, back: true}, Replace, append(slices.Clone(user), old[1]))
	require.True(t, restarted.Keeps, "the next sweep looks at it again")
	check(restarted, translate.Result{Actions: user}, there, Replace, user)

	to := func(hop peer.Name) []translate.Action {
		dst := testbed.NameD
		if hop == 0 {
			dst = 0 // the kernel has no names
		}
		return []translate.Action{{Kind: translate.OutputTunnel, VNI: translate.NewVNI(1, testbed.ID(testbed.NameD)), Outer: translate.Outer{Src: testbed.SelfAddr}, Port: uint32(hop), Hop: hop, Dst: dst}}
	}
	direct, detour := to(testbed.NameD), to(testbed.NameB)
	ended := &Entry{Actions: direct}
	check(ended, translate.Result{Actions: detour}, behind, Replace, append(slices.Clone(detour), direct...))
	adopted := &Entry{Actions: to(0)}
	check(adopted, translate.Result{Actions: detour}, behind, Replace, append(slices.Clone(detour), to(0)...))
	another := to(testbed.NameC)
	restarts := &Entry{Actions: direct}
	check(restarts, translate.Result{Actions: detour}, behind, Replace, append(slices.Clone(detour), direct...))
	check(restarts, translate.Result{Actions: another}, behind, Replace, append(slices.Clone(another), direct...))
	check(restarts, translate.Result{Transient: true, Unreachable: true}, gone, Replace, direct) // the others have lost it too
	now = now.Add(translate.SettleTime)
	check(ended, translate.Result{Actions: detour}, behind, Replace, detour)
	check(adopted, translate.Result{Actions: detour}, behind, Replace, detour)
	check(&Entry{Actions: detour}, translate.Result{Actions: direct}, there, Replace, direct)
	check(&Entry{Actions: detour}, translate.Result{Actions: another}, gone, Replace, another)
	relayed := &Entry{Actions: detour}
	check(relayed, translate.Result{Actions: another}, there, Replace, another) // which may just be shorter
	check(relayed, translate.Result{Transient: true, Unreachable: true}, gone, Replace, detour)
	check(relayed, translate.Result{Actions: another}, there, Replace, another)
	now = now.Add(4 * translate.SettleTime) // the detour does not count any more
	check(relayed, translate.Result{Actions: to(testbed.Self)}, there, Replace, to(testbed.Self))
	check(relayed, translate.Result{Transient: true, Unreachable: true}, gone, Replace, another)
}

// TestNewRelayFlow: relays that announce the loss of a peer one after the other may each have a route through the next one. Flows that
// were made then, and do not lead to the peer itself, are not kept: they may form a loop.
func TestNewRelayFlow(t *testing.T) {
	var table Table
	k := translate.FlowKey{Kind: translate.KindRelay, Port: 3, VNI: 5}
	gone, unreachable := neighbours{ended: true}, translate.Result{Transient: true, Unreachable: true}
	for _, c := range []struct {
		hop  peer.Name
		age  time.Duration
		want Outcome
	}{{testbed.NameB, 0, Remove}, {testbed.NameB, translate.SettleTime, Keep}, {testbed.NameD, 0, Keep}} {
		way := translate.Action{Kind: translate.OutputTunnel, VNI: translate.NewVNI(1, testbed.ID(testbed.NameD)), Hop: c.hop, Dst: testbed.NameD}
		table.Put(k, translate.Result{Actions: []translate.Action{way}}, testbed.Epoch, 0)
		require.Equal(t, c.want, table.Revise(k, unreachable, testbed.Epoch.Add(c.age), translate.Hold{Neighbours: gone, Limit: time.Minute}).Outcome, c)
		table.Forget(k)
	}
}
