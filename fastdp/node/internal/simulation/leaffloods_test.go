package simulation

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestLeafGetsOnlyTheFloodsOfItsNetworks floods from every server, so that the frames enter the overlay both
// at the leaf's uplink and elsewhere. The simulated bridge isolates nothing, so a workload on the leaf sees
// every flooded frame that arrives there.
func TestLeafGetsOnlyTheFloodsOfItsNetworks(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testLeafFloods(t, mode) })
		})
	}
}

func testLeafFloods(t *testing.T, mode hostnet.Mode) {
	c := newLeafSite(t, leafLayout{size: 3, mode: mode})
	c.createNetwork(c.servers[0], "media")
	witness := c.run(c.leaf, node.Request{})

	var ordinary, players []*endpoint
	for _, h := range c.servers {
		ordinary = append(ordinary, c.run(h, node.Request{}))
		players = append(players, c.run(h, node.Request{Network: "media"}))
	}
	time.Sleep(20 * time.Second) // the leaf learns of the network in a batch

	requireCopies := func(want int, senders []*endpoint, when string) {
		t.Helper()
		broadcast, unknown := overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, overlay.MAC{0x03, 0, 0, 0, 0, 1}

		// The first frame of a flow is an upcall, and the second frame takes the flow.
		for range 2 {
			var frames []*frame
			for _, from := range senders {
				for _, to := range []overlay.MAC{mDNS, broadcast, unknown} {
					f, data := c.s.traffic.newFrame(nil, from.MAC, to)
					from.Send(data)
					frames = append(frames, f)
				}
			}

			time.Sleep(100 * time.Millisecond)
			c.s.traffic.inspect(func() {
				for i, f := range frames {
					copies := slices.DeleteFunc(slices.Clone(f.receivers), func(e *endpoint) bool { return e != witness })
					require.Len(t, copies, want, "%s: frame %d: %s", when, i, f.route())
					require.Subset(t, f.receivers, slices.DeleteFunc(slices.Clone(senders), func(e *endpoint) bool { return e == senders[i/3] }))
				}
			})
		}
	}
	requireCopies(0, players, "without a member")
	requireCopies(1, ordinary, "in the default network")

	// No other workload can know of a new member before its first frame has crossed the uplink.
	member := c.run(c.leaf, node.Request{Network: "media", NoResolver: true})
	time.Sleep(siteDelay)
	synctest.Wait() // the filter arrives in this very instant
	requireCopies(1, players, "with a new member")

	require.NoError(t, c.leaf.Stop())
	c.start(c.leaf)
	time.Sleep(5 * time.Second)
	requireCopies(1, players, "with a restored member")

	c.detach(member)
	time.Sleep(time.Second)
	requireCopies(0, players, "after the last member")

	for _, hub := range c.servers[:2] {
		require.NoError(t, hub.Stop())
		c.start(hub)
		time.Sleep(10 * time.Second)
	}
	requireCopies(0, players, "on new connections")
	requireCopies(1, ordinary, "in the default network, on new connections")

	// The players may have moved while the leaf did not listen.
	forwarder := c.leaf.Node().Parts().Switch.Forwarder()
	forwarder.LearnRemote(time.Now(), players[0].MAC, c.servers[2].peer)
	c.run(c.leaf, node.Request{Network: "media", NoResolver: true})
	_, stale := forwarder.Station(players[0].MAC)
	require.False(t, stale)
	_, kept := forwarder.Station(ordinary[0].MAC)
	require.True(t, kept)
}

func TestLeafGetsOnlyTheStreamsThatItHasJoined(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedFastdp} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testLeafStreams(t, mode) })
		})
	}
}

func testLeafStreams(t *testing.T, mode hostnet.Mode) {
	c := newLeafSite(t, leafLayout{size: 3, mode: mode})
	c.createNetwork(c.servers[0], "media") // gives the leaf a filter
	camera, bystander, viewer := c.run(c.servers[2], node.Request{}), c.run(c.servers[0], node.Request{}), c.run(c.leaf, node.Request{})
	time.Sleep(20 * time.Second)

	// The first frame of a flow is an upcall, so only the second frame is returned.
	send := func() (f *frame) {
		for range 2 {
			var data []byte
			f, data = c.s.traffic.newFrame(nil, camera.MAC, stream)
			camera.Send(data)
			time.Sleep(100 * time.Millisecond)
		}
		return f
	}

	f := send()
	c.s.traffic.inspect(func() { require.Equal(t, []*endpoint{bystander}, f.receivers, "a group without members") })

	joinStream(viewer.NIC)
	time.Sleep(200 * time.Millisecond)
	f = send()
	c.s.traffic.inspect(func() {
		require.Contains(t, f.receivers, viewer)
		if mode == hostnet.ModeBridgedFastdp {
			require.False(t, f.leftKernel(), f.route())
		}
	})
}
