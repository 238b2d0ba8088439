package network_test

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// A peerSet is a map of peer names that announces its changes.
type peerSet struct {
	sync.Map
	changed func()
}

func (s *peerSet) Store(name peer.Name, value bool) {
	s.Map.Store(name, value)
	s.changed()
}

func (s *peerSet) Delete(name peer.Name) {
	s.Map.Delete(name)
	s.changed()
}

func (s *peerSet) Clear() {
	s.Map.Clear()
	s.changed()
}

// A trackedBus supplies presence, as a mesh.Router does.
type trackedBus struct {
	gossip.Bus
	tracker *presence.Tracker
}

func (b trackedBus) Presence() *presence.Tracker { return b.tracker }

// trackerOf returns a new view of the cluster's silent and forwarding peers for a host.
func (c *cluster) trackerOf(self peer.Name) *presence.Tracker {
	tracker := presence.NewTracker(presence.Config{Self: self, Evidence: func(name peer.Name) (e presence.Evidence) {
		if _, silent := c.silent.Load(name); !silent {
			e.Link = presence.Up
		}
		if _, forwards := c.forwarding.Load(name); forwards {
			e.Echo = presence.Up
		}
		return e
	}})
	c.trackers.Store(self, tracker)
	return tracker
}

// reviewPresence makes all trackers announce the changes of the evidence.
func (c *cluster) reviewPresence() {
	for _, tracker := range c.trackers.Range {
		tracker.(*presence.Tracker).All()
	}
}

// evidenceFor has evidence that leads to each state.
var evidenceFor = map[presence.State]presence.Paths{
	presence.Present:  {Link: presence.Up},
	presence.Detached: {Session: presence.Up},
	presence.Suspect:  {},
	presence.Gone:     {Evicted: true},
}

// track restarts a host with a tracker, as a node has. All peers are Present until set is called.
func (c *cluster) track(h *host) (set func(*host, presence.State)) {
	var states sync.Map
	tracker := presence.NewTracker(presence.Config{
		Self:    h.name,
		Members: func() []peer.Name { return c.seeds },
		Evidence: func(name peer.Name) presence.Evidence {
			state, _ := states.LoadOrStore(name, presence.Present)
			return presence.Evidence{Paths: evidenceFor[state.(presence.State)]}
		},
	})
	go tracker.Run(c.t.Context())

	h.stop()
	h.presence = tracker
	c.start(h, true)
	time.Sleep(10 * time.Second)

	return func(other *host, state presence.State) {
		states.Store(other.name, state)
		tracker.Notify()
	}
}

func TestBackendsFollowPresence(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		one, two, client := c.hosts[0], c.hosts[1], c.hosts[2]
		set := c.track(client)
		one.SetBackends([]network.Backend{{Service: "web.weave.local", Addr: one.via()}})
		two.SetBackends([]network.Backend{{Service: "web.weave.local", Addr: two.via()}})
		time.Sleep(time.Second)

		first, second := one.via().Addr(), two.via().Addr()
		for _, step := range []struct {
			one, two          presence.State
			backends, standby []netip.Addr
		}{
			{presence.Detached, presence.Present, []netip.Addr{second}, []netip.Addr{first}},
			{presence.Detached, presence.Detached, []netip.Addr{first, second}, nil},
			{presence.Detached, presence.Suspect, []netip.Addr{first}, []netip.Addr{second}},
			{presence.Gone, presence.Suspect, []netip.Addr{second}, nil},
			{presence.Present, presence.Present, []netip.Addr{first, second}, nil},
		} {
			set(one, step.one)
			set(two, step.two)
			time.Sleep(10 * time.Millisecond)

			service := client.Services()[0]
			require.ElementsMatch(t, step.backends, service.Backends, "%v and %v", step.one, step.two)
			require.ElementsMatch(t, step.standby, service.Standby, "%v and %v", step.one, step.two)
		}
	})
}

func TestDetachedGatewayKeepsItsRoute(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		set := c.track(standby)

		// The client responds as a witness, so only the gateway's presence prevents a takeover.
		set(active, presence.Detached)
		c.bus.Partition([]peer.Name{active.name}, []peer.Name{standby.name, client.name})
		keepVia(t, time.Minute, active.via(), standby)

		set(active, presence.Suspect)
		c.relayed.Store(active.name, true)
		requireVia(t, 500*time.Millisecond, standby.via(), standby, client)
	})
}

// The standby has lost its hub, and later its direct path. The gateway may still serve everybody else. The
// hub has no Registry, so that the cluster looks like a pair, which would need no witness.
func TestStandbyWithoutConnectionTakesNothingOver(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 1, func(t *testing.T, c *cluster) {
		standby, active, hub := c.hosts[0], c.hosts[1], c.hosts[2]
		set := c.track(standby)
		active.offer(t, "")
		time.Sleep(time.Second)
		standby.offer(t, "")
		requireVia(t, time.Second, active.via(), active, standby)

		c.bus.Partition([]peer.Name{standby.name}, []peer.Name{active.name, hub.name})
		set(active, presence.Detached)
		keepVia(t, time.Minute, active.via(), standby)

		set(active, presence.Suspect)
		c.relayed.Store(active.name, true)
		time.Sleep(time.Minute)

		c.bus.Heal()
		set(active, presence.Present)
		c.relayed.Clear()
		requireVia(t, time.Minute, active.via(), active, standby)
	})
}

// Only the client has lost the active gateway, so no standby claims the route.
func TestBypassKeepsItsStandby(t *testing.T) {
	simulate(t, "10.32.0.0/12", 4, 0, func(t *testing.T, c *cluster) {
		active, first, second, client := c.hosts[0], c.hosts[1], c.hosts[2], c.hosts[3]
		set := c.track(client)
		for _, h := range []*host{active, first, second} {
			h.offer(t, "")
			time.Sleep(time.Second)
		}

		set(active, presence.Suspect)
		set(first, presence.Suspect)
		requireVia(t, 4*time.Second, second.via(), client)

		set(first, presence.Present)
		keepVia(t, time.Minute, second.via(), client)

		set(active, presence.Present)
		requireVia(t, time.Second, active.via(), client)
	})
}

// The first pulls of a restarted host can be lost with duplicate connections.
func TestSlowDownloadSuspectsNoGateway(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, _, client *host) {
		time.Sleep(time.Minute)
		client.stop()
		c.losePulls.Store(true)
		c.start(client, true)

		time.Sleep(15 * time.Second)
		gateway := client.Routes()[0].Gateways[0]
		require.Equal(t, active.name, gateway.Peer)
		require.Empty(t, gateway.Problem)
	})
}
