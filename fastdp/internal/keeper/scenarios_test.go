package keeper_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/testbed"
)

// A fate is what the kernel does with the frames between a container and B.
type fate string

const (
	inTunnel  fate = "in the tunnel" // once, in both directions
	copied    fate = "copied"        // like inTunnel, but Open vSwitch also sends copies to user space
	elsewhere fate = "elsewhere"     // no frame enters the first tunnel
	closed    fate = "closed"        // like elsewhere, and the kernel neither accepts nor reflects frames from it
)

type step struct {
	do   event
	want fate
}

var (
	crash   = all((*host).disconnect, (*host).leave)
	restart = (*host).restart
	settle  = wait(retain.SettleTime)
	verdict = wait(time.Second) // of the echo frames
)

// scenarios begin with a working tunnel to B.
var scenarios = map[string][]step{
	"orderly restart": {
		{all((*host).announceStop, crash), inTunnel},
		{(*host).connect, inTunnel},
		{(*host).sleeveWorks, inTunnel},
		{wait(2 * retain.SettleTime), inTunnel},
		{(*host).establish, inTunnel},
		{wait(2 * hold), inTunnel},
	},
	"crash, of which the relay learns late": {
		{all((*host).disconnect, (*host).viaRelay), inTunnel},
		{(*host).leave, inTunnel},
		{wait(hold - time.Second), inTunnel},
		{wait(time.Second), closed},
	},
	"crash, and the only relay is down": {
		{all((*host).disconnect, (*host).viaRelay, (*host).relayFails), inTunnel},
		{wait(2 * retain.SettleTime), inTunnel},
	},
	"each crash has the whole hold time": {
		{all(crash, wait(50*time.Second)), inTunnel},
		{all((*host).connect, (*host).establish), inTunnel},
		{all(crash, wait(50*time.Second)), inTunnel},
	},
	"crash during the set-up of the tunnel": {
		{crash, inTunnel},
		{all((*host).connect, (*host).tunnelFails, (*host).sleeveWorks), elsewhere},
		{crash, inTunnel},
	},
	"back behind a relay": {
		{all(crash, wait(30*time.Second)), inTunnel},
		{(*host).viaRelay, inTunnel},
		{settle, elsewhere},
		{(*host).leave, elsewhere},
	},
	"back without tunnels": {
		{crash, inTunnel},
		{all(connectAt(testbed.AddrB, "sleeve2"), (*host).sleeveWorks), elsewhere},
		{wait(hold), closed},
	},
	"back without echo frames": {
		{all(crash, (*host).downgrade, (*host).connect, (*host).establish), inTunnel},
		{all((*host).disconnect, (*host).viaRelay, verdict), copied},
	},
	"back at another address": {
		{crash, inTunnel},
		{all(connectAt(testbed.AddrB.Next(), "fastdp2 sleeve2"), (*host).establish), elsewhere},
		{crash, elsewhere},
	},
	"back with a new short ID": {
		{crash, inTunnel},
		{all(renumber(nameB), (*host).connect, (*host).establish), elsewhere},
		{crash, elsewhere},
	},
	"its short ID passes to another peer": {
		{crash, inTunnel},
		{func(h *host) { h.routes.IDs[nameC] = testbed.ID(nameB); h.publishRoutes() }, elsewhere},
	},

	"freeze": {
		{all((*host).sleeveWorks, (*host).fallSilent), inTunnel},
		{(*host).tunnelFails, inTunnel},
		{all((*host).sleeveFails, (*host).viaRelay), inTunnel},
		{all(crash, wait(30*time.Second)), inTunnel},
	},
	"freeze, of which the relay learns late": {
		{all((*host).fallSilent, (*host).tunnelFails, (*host).sleeveFails, (*host).viaRelay), inTunnel},
		{settle, elsewhere},
		{func(h *host) { h.route(nameB, nameB) }, inTunnel},
		{crash, inTunnel},
	},
	"freeze, and then the path fails": {
		{all((*host).fallSilent, (*host).tunnelFails, (*host).viaRelay), inTunnel},
		{all((*host).cutPower, verdict), elsewhere},
	},
	"power cut": {
		{all((*host).cutPower, (*host).fallSilent, (*host).tunnelFails, (*host).viaRelay), elsewhere},
		{all((*host).disconnect, verdict), elsewhere},
		{(*host).leave, inTunnel}, // there is no better guess
		{all((*host).connect, (*host).sleeveWorks), elsewhere},
		{(*host).establish, inTunnel},
	},

	"frames wait for a restart rather than return to a dead tunnel": {
		{all((*host).cutPower, (*host).tunnelFails, (*host).sleeveWorks, verdict), elsewhere},
		{all((*host).announceStop, crash), elsewhere},
	},
	"the path has failed long before a crash": {
		{all((*host).cutPower, (*host).fallSilent, (*host).tunnelFails, (*host).sleeveFails, (*host).viaRelay), elsewhere},
		{all(settle, (*host).relayFails, (*host).announceStop), elsewhere},
	},
	"a firewall passes only the daemon's packets, including its echo frames": {
		{all((*host).fallSilent, (*host).tunnelFails, (*host).sleeveWorks), elsewhere},
	},
	"the tunnel fails": {
		{all((*host).tunnelFails, (*host).sleeveWorks), elsewhere},
		{all(settle, crash), elsewhere},
	},
	"the tunnel fails, and this daemon stops": {
		{all((*host).tunnelFails, (*host).sleeveWorks), elsewhere},
		{all(settle, restart), elsewhere},
	},
	"the connection ends": {
		{all((*host).disconnect, (*host).viaRelay), inTunnel},
		{settle, elsewhere},
		{wait(hold), closed},
	},
	"the connection ends with its path": {
		{all((*host).cutPower, (*host).disconnect, (*host).viaRelay, verdict), elsewhere},
	},
	"the routes avoid a link that works": {
		{(*host).viaRelay, inTunnel},
		{settle, elsewhere},
		{wait(2 * hold), elsewhere},
		{func(h *host) { h.route(nameB, nameB) }, inTunnel},
	},
	"the peer has given the path up": {
		{all((*host).cutPower, (*host).viaRelay), elsewhere},
	},
	"the routes avoid a silent link": {
		{all((*host).cutPower, (*host).fallSilent, (*host).viaRelay), elsewhere},
	},
	"a sparse mesh retires the link": {
		{all((*host).becomeSparse, (*host).viaRelay, wait(2*time.Second)), inTunnel},
		{(*host).disconnect, elsewhere},
		{(*host).leave, inTunnel},
	},
	"a sparse mesh learns of a crash before the link closes": {
		{all((*host).becomeSparse, (*host).viaRelay), inTunnel},
		{(*host).disconnect, inTunnel},
	},

	"the address moves to another peer": {{crash, inTunnel}, {seenAt(nameC), elsewhere}},
	"the address moves to this host":    {{crash, inTunnel}, {(*host).seenHere, elsewhere}},

	"adoption": {
		{restart, inTunnel},
		{all((*host).connectRelay, wait(10*time.Second)), inTunnel},
		{(*host).viaRelay, inTunnel},
		{all((*host).connect, (*host).sleeveWorks), inTunnel},
		{all((*host).establish, wait(2*hold)), inTunnel},
	},
	"adoption, and the peer never returns": {
		{all(restart, wait(hold-time.Second)), inTunnel},
		{wait(time.Second), closed},
	},
	"adoption, and the tunnel is never established": {
		{all(restart, (*host).connect, (*host).sleeveWorks), inTunnel},
		{wait(hold), elsewhere},
	},
	"adoption, and a link works before the routes have its peer": {
		{all(restart, (*host).connect, (*host).leave, (*host).sleeveWorks, seenAt(nameB)), inTunnel},
	},
	"adoption of an address that has moved": {
		{all(restart, (*host).connectRelay, seenAt(nameC)), elsewhere},
	},
	"adoption, and the peer has a new short ID": {
		{all(restart, renumber(nameB), (*host).connect, (*host).sleeveWorks, seenAt(nameB)), elsewhere},
	},
	"adoption with a new short ID": {
		{all(restart, renumber(self)), inTunnel},
		{all((*host).connect, (*host).tunnelFails, (*host).sleeveWorks), elsewhere},
		{crash, elsewhere},
	},

	"eviction while connected":       {{(*host).evict, inTunnel}, {all((*host).disconnect, (*host).viaRelay), closed}},
	"eviction during the hold time":  {{crash, inTunnel}, {(*host).evict, closed}},
	"eviction just before a restart": {{all((*host).evict, restart), closed}},
	"eviction after a restart":       {{restart, inTunnel}, {(*host).evict, closed}},
	"eviction without an address":    {{restart, inTunnel}, {(*host).evictByName, closed}},

	"a listed host has no daemon": {
		{all((*host).listHost, crash, wait(20*time.Minute)), inTunnel},
		{all((*host).unlistHost, wait(hold)), closed},
	},
	"a listed host has no daemon, and this daemon restarts": {
		{all((*host).listHost, crash), inTunnel},
		{all(restart, wait(20*time.Minute)), inTunnel},
	},
	"a listed host loses power": {
		{all((*host).listHost, crash, wait(2*hold), (*host).cutPower), inTunnel},
		{wait(7 * time.Minute), closed},
	},
}

// blindScenarios are those of a peer that does not support echo frames.
var blindScenarios = map[string][]step{
	"restart": {
		{all((*host).disconnect, (*host).viaRelay), copied},
		{(*host).leave, inTunnel},
		{all((*host).connect, (*host).sleeveWorks), copied},
		{(*host).establish, inTunnel},
	},
	"the connection ends": {
		{all((*host).disconnect, (*host).viaRelay), copied},
		{settle, elsewhere},
	},
	"adoption": {
		{restart, inTunnel},
		{all((*host).connect, (*host).sleeveWorks), copied},
	},
}

func TestScenarios(t *testing.T)      { runScenarios(t, scenarios, false) }
func TestBlindScenarios(t *testing.T) { runScenarios(t, blindScenarios, true) }

func runScenarios(t *testing.T, table map[string][]step, blind bool) {
	for name, steps := range table {
		t.Run(name, func(t *testing.T) {
			onBothKernels(t, blind, func(t *testing.T, h *host) {
				h.require(inTunnel, "at first")
				for i, s := range steps {
					s.do(h)
					h.pause()
					h.require(s.want, "after step %d", i)
				}
			})
		})
	}
}

func onBothKernels(t *testing.T, blind bool, test func(*testing.T, *host)) {
	for name, newKernel := range kernels {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newHost(t, newKernel, blind)) })
		})
	}
}

// require sends frames in both directions, and checks where each copy goes.
func (h *host) require(want fate, when ...any) {
	h.t.Helper()
	sent := h.send()
	reachable := h.forwarder.Reachable(nameB)
	if want == elsewhere {
		require.NotContains(h.t, sent, toB, when...)
		if reachable {
			require.Len(h.t, sent, 1, when...)
		}
		return
	}

	received := h.receive(testbed.Here1, testbed.AtB)
	reflected := h.receive(echo.MAC(nameB), echo.MAC(nameB))
	if want == closed {
		require.NotContains(h.t, slices.Concat(sent, h.broadcast()), toB, when...)
		require.Empty(h.t, slices.Concat(received, reflected), when...)
		return
	}

	copies := []exit{toB}
	_, hasFlows := h.kernel.(*openVSwitch)
	if hasFlows && want == copied {
		copies = append(copies, exit{})
	}
	require.ElementsMatch(h.t, copies, sent, when...)
	require.Equal(h.t, []exit{{local: true}}, received, when...)
	if hasFlows && !reachable {
		require.Contains(h.t, h.broadcast(), toB, when...)
	}
	require.Equal(h.t, !h.blind, slices.Contains(reflected, toB), when...)
}
