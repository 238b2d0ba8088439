package simulation

import (
	"flag"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

var servers = flag.Int("servers", 5, "the number of servers in TestIdleLeafBytes; at least 5")

// An activity is the use of one feature on the servers.
type activity struct {
	name  string
	limit float64 // MB a day
	ipv6  bool
	every time.Duration

	// begin sets the feature up, and returns the step that is repeated. The step gets its number.
	begin func(*leafSite) (step func(int))
}

var activities = []activity{
	{name: "nothing", limit: 6, every: time.Minute, begin: func(*leafSite) func(int) { return func(int) {} }},
	{name: "containers", limit: 9, every: time.Minute, begin: replacing(node.Request{})},
	{name: "containers with IPv6", limit: 10, every: time.Minute, ipv6: true, begin: replacing(node.Request{})},
	{name: "containers in another network", limit: 10, every: time.Minute, begin: replacing(node.Request{Network: "media"})},
	{name: "backends", limit: 10, every: time.Minute, begin: replacing(node.Request{Service: "web"})},
	{name: "access rules", limit: 9, every: time.Minute, begin: replacingProtected},
	{name: "networks", limit: 15, every: time.Minute, begin: replacingNetworks},
	{name: "routes", limit: 9, every: time.Minute, begin: replacingRoutes},
	{name: "kept guests", limit: 9, every: time.Minute, begin: resuming(node.Request{Keep: true})},
	{name: "movable guests", limit: 11, every: time.Minute, begin: resuming(node.Request{Movable: true})},
	{name: "status", limit: 6, every: statusInterval, begin: pollingStatus},
	{name: "restarts", limit: 11, every: 5 * time.Minute, begin: restarting(2)},
	{name: "restarts of hubs", limit: 32, every: 5 * time.Minute, begin: restarting(0)},
	{name: "new hosts", limit: 10, every: 10 * time.Minute, begin: replacingHosts},
	{name: "multicast", limit: 7, every: time.Second, begin: streaming},
	{name: "multicast without members", limit: 6, every: time.Second, begin: sending("", stream)},
	{name: "mDNS in another network", limit: 6, every: time.Second, begin: sending("media", mDNS)},
	{name: "mDNS in the default network", limit: 60, every: time.Second, begin: sending("", mDNS)},
}

// TestIdleLeafBytes measures what each feature costs a leaf that does not use it. Every host has a container in
// the default network. Run the test with -v for the figures in docs/reference/benchmarks.md.
func TestIdleLeafBytes(t *testing.T) {
	labtest.Heavy(t)
	for _, a := range activities {
		for shape, sparse := range map[string]bool{"full": false, "sparse": true} {
			t.Run(a.name+"/"+shape, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					measureLeaf(newLeafSite(t, leafLayout{size: *servers, mode: hostnet.ModeBridge, sparse: sparse, ipv6: a.ipv6}), a)
				})
			})
		}
	}
}

func measureLeaf(c *leafSite, a activity) {
	// Both times are multiples of the leaf's interval of anti-entropy.
	const warmUp, length = 5 * time.Minute, 10 * time.Minute

	c.createNetwork(c.servers[0], "media")
	for _, h := range c.s.hosts {
		c.run(h, node.Request{})
	}

	step, steps := a.begin(c), 0
	repeat := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); steps++ {
			next := time.Now().Add(min(a.every, time.Until(end)))
			step(steps)
			time.Sleep(time.Until(next))
		}
	}
	repeat(warmUp)

	meter := c.s.network.Meter(c.leaf.Host)
	repeat(length)

	daily := func(bytes int64) float64 { return float64(bytes) / 1e6 * float64(24*time.Hour/length) }
	udp, tcp := daily(meter.UDP.Load()), daily(meter.TCP.Load())
	c.t.Logf("%s: %.1f MB a day (UDP %.1f, TCP %.1f)", c.t.Name(), udp+tcp, udp, tcp)
	require.Less(c.t, udp+tcp, a.limit)
	require.Len(c.t, c.leaf.Node().Parts().Router.Members(), len(c.servers)+1, "the leaf is still connected")
}

// server returns the servers in turn.
func (c *leafSite) server(turn int) *host { return c.servers[turn%len(c.servers)] }

// replacing starts a workload on the next server in each step, and detaches the previous workload.
func replacing(r node.Request) func(*leafSite) func(int) {
	return func(c *leafSite) func(int) {
		// The first workload of each server causes a transfer of addresses, which is not a steady cost.
		for _, h := range c.servers {
			c.run(h, r)
		}

		previous := c.run(c.server(0), r)
		return func(i int) {
			next := c.run(c.server(i), r)
			time.Sleep(30 * time.Second) // in the same instant, the two changes would share their messages
			c.detach(previous)
			previous = next
		}
	}
}

func replacingProtected(c *leafSite) func(int) {
	list, err := allow.Parse("web:80")
	require.NoError(c.t, err)
	return replacing(node.Request{Names: []string{"web"}, AllowFrom: list, AllowTo: list})(c)
}

// replacingNetworks gives a job a network of its own in each step, as a CI system does.
func replacingNetworks(c *leafSite) func(int) {
	return func(i int) {
		h, name := c.server(i), fmt.Sprint("job", i)
		c.createNetwork(h, name)
		job := c.run(h, node.Request{Network: name})

		time.Sleep(30 * time.Second)
		c.detach(job)
		require.NoError(c.t, h.Node().Parts().Networks.Remove(c.t.Context(), name))
	}
}

// replacingRoutes adds and removes a route in each step, beside a route with a standby gateway.
func replacingRoutes(c *leafSite) func(int) {
	add := func(h *host, r node.Route) {
		_, err := h.Node().AddRoute(c.t.Context(), r)
		require.NoError(c.t, err)
	}
	for _, h := range c.servers[2:4] {
		add(h, node.Route{Prefix: netip.MustParsePrefix("192.168.1.0/24")})
	}

	return func(int) {
		h, r := c.servers[4], node.Route{Prefix: netip.MustParsePrefix("192.168.2.0/24")}
		add(h, r)
		time.Sleep(30 * time.Second)
		require.NoError(c.t, h.Node().RemoveRoute(c.t.Context(), r))
	}
}

// resuming parks and resumes a guest in each step. A movable guest resumes on the next server.
func resuming(r node.Request) func(*leafSite) func(int) {
	return func(c *leafSite) func(int) {
		r := r
		r.TAP = true
		guest := c.run(c.server(0), r)

		return func(i int) {
			h := guest.host
			require.NoError(c.t, h.Node().Unplug(c.t.Context(), guest.id))
			time.Sleep(30 * time.Second)

			if r.Movable {
				h = c.server(i + 1)
			}
			guest = c.run(h, node.Request{ID: guest.id, TAP: true, Resume: true})
		}
	}
}

func pollingStatus(c *leafSite) func(int) {
	return func(int) {
		for _, h := range c.s.hosts {
			h.Node().Status()
		}
	}
}

// restarting restarts the daemons of two servers in turn.
func restarting(first int) func(*leafSite) func(int) {
	return func(c *leafSite) func(int) {
		return func(i int) {
			h := c.servers[first+i%2]
			require.NoError(c.t, h.Stop())
			time.Sleep(time.Second)
			c.start(h)
		}
	}
}

// replacingHosts replaces the last server in each step, as an autoscaler does.
func replacingHosts(c *leafSite) func(int) {
	return func(int) {
		last := len(c.servers) - 1
		old := c.servers[last]
		require.NoError(c.t, old.Stop())
		time.Sleep(time.Second)
		require.NoError(c.t, old.PowerOff())

		c.servers[last] = c.addHost()
		c.start(c.servers[last])
		c.run(c.servers[last], node.Request{})
	}
}

// streaming sends to a group in the default network. Each minute, a member on the next server joins the
// group, whose earlier members expire.
func streaming(c *leafSite) func(int) {
	var members []*endpoint
	for _, h := range c.servers {
		members = append(members, c.run(h, node.Request{}))
	}

	return func(i int) {
		if i%60 == 0 {
			joinStream(members[i/60%len(members)].NIC)
		}
		sendTo(members[0].NIC, stream)
	}
}

// sending sends a packet to a group in each step. No host reports a member.
func sending(network string, group overlay.MAC) func(*leafSite) func(int) {
	return func(c *leafSite) func(int) {
		player := c.run(c.servers[2], node.Request{Network: network})
		return func(int) { sendTo(player.NIC, group) }
	}
}
