package flowtable

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
)

// standing gives the peer behind every tunnel the same standing.
type standing struct {
	neighbours
	is translate.Standing
}

func (s standing) Standing(translate.Action) translate.Standing { return s.is }

func TestRestartDuplicatesNoFrame(t *testing.T) {
	via := func(hop peer.Name) []translate.Action {
		vni := translate.NewVNI(1, testbed.ID(testbed.NameB))
		return []translate.Action{{Kind: translate.OutputTunnel, Port: uint32(hop), VNI: vni, Hop: hop, Dst: testbed.NameB}}
	}
	tunnel, relay, user := via(testbed.NameB), via(testbed.NameC), []translate.Action{{Kind: translate.Output, Port: 2}}
	gone := standing{neighbours{ended: true}, translate.Absent}
	behindRelay := standing{neighbours{reachable: true, ended: true}, translate.Returning}
	lingering := standing{behindRelay.neighbours, translate.Lingering}
	failed := standing{behindRelay.neighbours, translate.Failed}
	frozen := standing{neighbours{reachable: true}, translate.Frozen}
	settingUp := standing{neighbours{reachable: true, back: true}, translate.Returning}
	unreachable, waiting := translate.Result{Transient: true, Unreachable: true}, translate.Result{Actions: user, Waiting: true}

	type step struct {
		result translate.Result
		peer   standing
		want   []translate.Action
	}
	for name, c := range map[string]struct {
		kind  translate.Kind
		steps []step
	}{
		"announced": {translate.KindToPeer, []step{
			{waiting, gone, tunnel},
			{translate.Result{Actions: relay}, behindRelay, tunnel},
			{translate.Result{Actions: user}, settingUp, tunnel},
		}},
		"crashed, and a relay has not noticed": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, behindRelay, tunnel},
			{unreachable, gone, tunnel},
		}},
		"back without tunnels": {translate.KindToPeer, []step{
			{unreachable, gone, tunnel},
			{translate.Result{Actions: user}, standing{behindRelay.neighbours, translate.Replaced}, user},
		}},
		"back behind a relay after a long time": {translate.KindToPeer, append(
			slices.Repeat([]step{{unreachable, gone, tunnel}}, 10),
			step{translate.Result{Actions: relay}, behindRelay, tunnel},
		)},
		"crashed, and the only relay is down": {translate.KindToPeer, append(
			slices.Repeat([]step{{translate.Result{Actions: relay}, gone, tunnel}}, 10),
			step{translate.Result{Actions: relay}, behindRelay, tunnel},
		)},
		"back before its addresses are learned": {translate.KindToPeer, []step{
			{unreachable, gone, tunnel},
			{unreachable, standing{behindRelay.neighbours, translate.Replaced}, tunnel},
		}},
		"back before it is in the broadcast tree": {translate.KindFromPort, []step{
			{translate.Result{Unreachable: true}, gone, tunnel},
			{translate.Result{Unreachable: true}, settingUp, tunnel},
		}},
		"the path fails, and then the connection": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, failed, relay},
			{translate.Result{Actions: relay}, behindRelay, relay},
			{unreachable, gone, tunnel},
		}},
		"the daemon freezes, and then the path fails": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, frozen, tunnel},
			{translate.Result{Actions: user}, frozen, tunnel},
			{translate.Result{Actions: relay}, failed, relay},
			{translate.Result{Actions: relay}, frozen, relay},
		}},
		"the path to a peer without echo frames fails": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, standing{behindRelay.neighbours, translate.Uncertain}, slices.Concat(relay, tunnel)},
		}},
		"the path of a broadcast fails": {translate.KindFromPort, []step{
			{translate.Result{Actions: user}, failed, user},
		}},
		"a session ends": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, lingering, tunnel},
			{translate.Result{Actions: relay}, lingering, tunnel},
			{translate.Result{Actions: relay}, behindRelay, relay},
		}},
		"a session ends because its peer has crashed": {translate.KindToPeer, []step{
			{translate.Result{Actions: relay}, lingering, tunnel},
			{unreachable, gone, tunnel},
			{translate.Result{Actions: relay}, behindRelay, tunnel},
		}},
		"a session with a multicast receiver ends": {translate.KindFromPort, []step{
			{translate.Result{Actions: user}, lingering, user},
		}},
		"broadcast": {translate.KindFromPort, []step{
			{translate.Result{Actions: user}, behindRelay, user},
			{translate.Result{Actions: user}, gone, slices.Concat(user, tunnel)},
			{translate.Result{Actions: user}, settingUp, user},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var table Table
			k := translate.FlowKey{Kind: c.kind}
			table.Put(k, translate.Result{Actions: tunnel}, testbed.Epoch, 0)
			for i, s := range c.steps {
				table.Revise(k, s.result, testbed.Epoch.Add(time.Duration(i)*time.Second), translate.Hold{Neighbours: s.peer, Limit: time.Minute})
				table.Update(k, func(e *Entry) { require.True(t, translate.SameActions(s.want, e.Actions), "step %d: %v", i, e.Actions) })
			}
		})
	}
}

// Both daemons have restarted, and the peer returns long after the flow was adopted.
func TestAdoptedTunnelWaitsForItsSetup(t *testing.T) {
	var table Table
	k := translate.FlowKey{Kind: translate.KindToPeer}
	tunnel, user := translate.Action{Kind: translate.OutputTunnel, Port: 1}, translate.Action{Kind: translate.Output, Port: 2}
	table.Adopt(k, []translate.Action{tunnel}, odp.FlowStats{}, testbed.Epoch)

	require.NotNil(t, table.Held(k))
	hold := translate.Hold{Neighbours: standing{neighbours{reachable: true}, translate.Returning}, Limit: time.Minute}
	returned := testbed.Epoch.Add(2 * translate.SettleTime)
	viaUserSpace := translate.Result{Actions: []translate.Action{user}}

	require.Equal(t, Keep, table.Revise(k, viaUserSpace, returned, hold).Outcome)
	later := table.Revise(k, viaUserSpace, returned.Add(translate.SettleTime), hold)
	require.Equal(t, viaUserSpace.Actions, later.Actions, "the tunnel may be dead")
}

// The routes of a sparse mesh can lose a crashed neighbour just before its link closes.
func TestCrashIsNotMistakenForLingering(t *testing.T) {
	var table Table
	k := translate.FlowKey{Kind: translate.KindToPeer}
	tunnel := translate.Action{Kind: translate.OutputTunnel, Port: 1, VNI: translate.NewVNI(1, testbed.ID(testbed.NameB)), Hop: testbed.NameB, Dst: testbed.NameB}
	relay := tunnel
	relay.Port, relay.Hop = 2, testbed.NameC
	table.Put(k, translate.Result{Actions: []translate.Action{tunnel}}, testbed.Epoch, 0)

	for i, is := range []translate.Standing{translate.Lingering, translate.Returning} {
		hold := translate.Hold{Neighbours: standing{neighbours{reachable: true, ended: true}, is}, Limit: time.Minute}
		now := testbed.Epoch.Add(time.Duration(i) * time.Millisecond)
		require.Equal(t, Keep, table.Revise(k, translate.Result{Actions: []translate.Action{relay}}, now, hold).Outcome)
	}
}
