package flowtable

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/peer"
)

// verdict gives every tunnel the same use.
type verdict struct {
	use   retained.Use
	ended bool // neither the source nor the destination of a flow is retained any more
}

func (v verdict) Use(translate.FlowKey, translate.Action) retained.Use { return v.use }
func (v verdict) Accepts(translate.FlowKey) bool                       { return !v.ended }
func (v verdict) Leads(translate.Action) bool                          { return !v.ended }

var (
	never, standby   = verdict{use: retained.Never}, verdict{use: retained.Standby}
	both, stay, only = verdict{use: retained.Both}, verdict{use: retained.Stay}, verdict{use: retained.Only}
	ended            = verdict{ended: true}
)

// via returns the action that sends frames to D through a neighbour.
func via(hop peer.Name) []translate.Action {
	vni := translate.NewVNI(1, testbed.ID(testbed.NameD))
	return []translate.Action{{Kind: translate.OutputTunnel, Port: uint32(hop), VNI: vni, Hop: hop, Dst: testbed.NameD}}
}

func TestRevise(t *testing.T) {
	tunnel, relay, otherRelay := via(testbed.NameD), via(testbed.NameB), via(testbed.NameC)
	user := []translate.Action{testbed.ToPort(2)}

	to := func(actions []translate.Action) translate.Result { return translate.Result{Actions: actions} }
	nowhere := translate.Result{Transient: true, Unreachable: true}
	reversed := translate.Result{SlowPath: true, Reversed: true}

	type step struct {
		after   time.Duration
		result  translate.Result
		verdict verdict
		want    []translate.Action // nil if the flow is removed
	}
	for name, c := range map[string]struct {
		kind    translate.Kind
		actions []translate.Action
		steps   []step
	}{
		"stale":     {translate.KindToPeer, tunnel, []step{{0, translate.Result{Stale: true}, only, nil}}},
		"slow path": {translate.KindToPeer, tunnel, []step{{0, translate.Result{SlowPath: true}, only, nil}}},
		"only tunnels are retained": {translate.KindToPeer, user, []step{
			{0, nowhere, only, nil},
		}},
		"frames stay until the tunnel ends": {translate.KindToPeer, tunnel, []step{
			{0, to(relay), stay, tunnel},
			{0, nowhere, only, tunnel},
			{0, to(user), stay, tunnel},
			{0, nowhere, never, nil},
		}},
		"frames return only if they must": {translate.KindToPeer, tunnel, []step{
			{0, to(relay), standby, relay},
			{0, to(relay), stay, relay},
			{0, to(relay), both, relay},
			{0, nowhere, only, tunnel},
		}},
		"frames do not return to a forgotten tunnel": {translate.KindToPeer, tunnel, []step{
			{0, to(user), never, user},
			{0, nowhere, only, nil},
		}},
		"frames take both paths": {translate.KindToPeer, tunnel, []step{
			{0, to(relay), both, slices.Concat(tunnel, relay)},
			{0, to(otherRelay), both, slices.Concat(tunnel, otherRelay)},
			{0, nowhere, only, tunnel},
		}},
		"frames return to the first relay": {translate.KindToPeer, relay, []step{
			{0, to(otherRelay), standby, otherRelay},
			{0, nowhere, only, relay},
			{0, nowhere, only, relay},
		}},
		"a flood leaves the tunnel for the tree": {translate.KindFromPort, tunnel, []step{
			{0, to(user), stay, user},
			{0, to(user), only, slices.Concat(user, tunnel)},
			{0, to(user), both, slices.Concat(user, tunnel)},
			{0, to(user), never, user},
			{0, to(user), only, user},
		}},
		"a flood stays while there is no tree": {translate.KindFromPort, tunnel, []step{
			{0, translate.Result{Unreachable: true}, stay, tunnel},
		}},
		"frames from an absent peer": {translate.KindFlood, slices.Concat(user, tunnel), []step{
			{0, nowhere, never, slices.Concat(user, tunnel)},
			{time.Hour, nowhere, never, slices.Concat(user, tunnel)},
			{0, nowhere, ended, nil},
		}},
		"frames that contradict the routes": {translate.KindTunnelSource, user, []step{
			{0, reversed, never, user},
			{retain.SettleTime - 1, reversed, never, user},
			{0, to(user), never, user},
			{time.Hour, reversed, never, user},
			{retain.SettleTime, reversed, never, nil},
		}},

		// Relays that announce the loss of a peer one after the other may each have a route through the next one.
		"a young relay flow may be in a loop": {translate.KindRelay, relay, []step{{0, nowhere, only, nil}}},
		"an old relay flow is not":            {translate.KindRelay, relay, []step{{retain.SettleTime, nowhere, only, relay}}},
		"nor is a flow to the destination":    {translate.KindRelay, tunnel, []step{{0, nowhere, only, tunnel}}},
	} {
		t.Run(name, func(t *testing.T) {
			var table Table
			k, now := translate.FlowKey{Kind: c.kind}, testbed.Epoch
			table.Put(k, to(c.actions), now, 0)

			inKernel := c.actions
			for i, s := range c.steps {
				now = now.Add(s.after)
				switch rev := table.Revise(k, s.result, now, s.verdict); rev.Outcome {
				case Replace:
					inKernel = rev.Actions
				case Remove:
					inKernel = nil
				case Keep:
				}
				require.Equal(t, s.want, inKernel, "step %d", i)
			}
		})
	}
}

func TestTransientFlowRetainsNothing(t *testing.T) {
	var table Table
	k, flood := translate.FlowKey{Kind: translate.KindFromPort}, translate.Result{Actions: via(testbed.NameD), Transient: true}
	table.Put(k, flood, testbed.Epoch, 0)
	require.Equal(t, Keep, table.Revise(k, flood, testbed.Epoch, only).Outcome)

	rev := table.Revise(k, translate.Result{Transient: true, Unreachable: true}, testbed.Epoch, only)
	require.Equal(t, Replace, rev.Outcome)
	require.Empty(t, rev.Actions)
}
