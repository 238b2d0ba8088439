package simulation

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/overlay"
)

// A leafSite is a cluster of servers and one leaf. All hosts dial the first two servers, which are the hubs.
type leafSite struct {
	leafLayout
	t       *testing.T
	s       *simulation
	servers []*host
	leaf    *host
}

type leafLayout struct {
	size   int // the number of servers
	mode   hostnet.Mode
	sparse bool
	ipv6   bool
	noLeaf bool
}

// siteDelay is the one-way delay between any two hosts.
const siteDelay = 5 * time.Millisecond

func newLeafSite(t *testing.T, l leafLayout) *leafSite {
	c := &leafSite{leafLayout: l, t: t, s: newSimulation(t, layout{delay: siteDelay, password: "a password for a leaf"})}
	for range l.size {
		c.servers = append(c.servers, c.addHost())
	}
	if !l.noLeaf {
		c.leaf = c.addHost()
	}

	for _, h := range c.s.hosts {
		c.start(h)
	}
	time.Sleep(10 * time.Second)
	return c
}

func (c *leafSite) addHost() *host {
	return c.s.addHost(fmt.Sprint("host", len(c.s.hosts)+1), hostLayout{mode: c.mode, handover: true})
}

func (c *leafSite) start(h *host) {
	config := node.Config{
		Password: c.s.password,
		IPv6:     c.ipv6,
		Tune: func(s *node.Settings) {
			s.Mesh.Name = h.peer
			s.Mesh.Leaf = h == c.leaf
			s.IPAM.Bootstrap = ipam.Seed(c.servers[0].peer)
			if c.sparse {
				s.Mesh.FullMesh = 3
			}
		},
	}
	for _, hub := range c.servers[:2] {
		if hub != h {
			config.Peers = append(config.Peers, hub.Name)
		}
	}
	require.NoError(c.t, h.Start(config))
}

func (c *leafSite) createNetwork(h *host, name string) {
	_, err := h.Node().Parts().Networks.Create(c.t.Context(), network.Network{Name: name})
	require.NoError(c.t, err)
}

// run attaches and starts a workload. A request without an ID gets an ID, which is also its DNS name.
func (c *leafSite) run(h *host, r node.Request) *endpoint {
	if r.ID == "" {
		number := c.s.workloads.nextNumber()
		r.ID = fmt.Sprint("box", number)
		r.Names = append(r.Names, r.ID)
		if r.Network == "" {
			r.MAC = containerMAC(number)
		}
	}
	if !r.TAP {
		r.NetNS = r.ID
		h.AddNetNS(r.ID)
	}

	w, err := h.Node().Attach(c.t.Context(), r)
	require.NoError(c.t, err)

	e := &endpoint{id: w.ID, host: h}
	e.NIC = h.Plug(w, func(data []byte) { c.s.traffic.receive(e, data) })
	return e
}

func (c *leafSite) detach(e *endpoint) {
	require.NoError(c.t, e.host.Node().Detach(c.t.Context(), e.id))
}

var (
	mDNS   = overlay.MAC{0x01, 0x00, 0x5e, 0, 0, 251} // always flooded
	stream = overlay.MAC{0x01, 0x00, 0x5e, 1, 2, 3}   // 239.1.2.3, which is snooped
)

// joinStream sends an IGMPv2 report for the group stream.
func joinStream(member *simhost.NIC) {
	report := []byte{0x16, 0, 0, 0, 239, 1, 2, 3}
	binary.BigEndian.PutUint16(report[2:], checksum.Final(checksum.Sum(report, 0)))

	const header = "\x08\x00\x45\x00\x00\x1c\x00\x00\x00\x00\x01\x02\x00\x00\x0a\x20\x00\x01\xef\x01\x02\x03"
	member.Send([]byte(string(stream[:]) + string(member.MAC[:]) + header + string(report)))
}

// sendTo sends an IPv4 packet of 328 bytes to a group. That is a UDP datagram with 300 bytes of data.
func sendTo(from *simhost.NIC, group overlay.MAC) {
	frame := make([]byte, overlay.HeaderLen+328)
	copy(frame, string(group[:])+string(from.MAC[:])+"\x08\x00\x45\x00\x01\x48\x00\x00\x00\x00\x01\x11")
	from.Send(frame)
}
