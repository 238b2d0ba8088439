package fq

import (
	"math/rand/v2"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// A classifier assigns frames to flows.
type classifier struct {
	// seed is random, so that a tenant cannot choose the bucket of another tenant's flow.
	seed uint64
	// datagrams is a ring of the most recent first fragments. Later fragments have no ports, but must
	// stay in order with the flow's other packets.
	datagrams [recentDatagrams]struct{ id, flow uint32 }
	newest    int // index into datagrams
	known     int // the number of valid entries, which end at newest
}

// recentDatagrams is the number of first fragments that may come between the fragments of a packet. It
// allows for one turn of each of the eight queues that a sender reads in parallel.
const recentDatagrams = 8 * TurnFrames

func (c *classifier) init() {
	if c.seed == 0 { // tests set it
		c.seed = rand.Uint64()
	}
}

// hash returns the same number for all frames of a flow.
func (c *classifier) hash(f *overlay.Frame) uint32 {
	h := packet.HashFlow(f.Data, packet.Mix(packet.Mix(c.seed, uint64(f.Src)), uint64(f.Dst)))
	if !h.Fragment {
		return h.Flow
	}
	if h.First {
		c.newest = (c.newest + 1) % recentDatagrams
		c.known = min(c.known+1, recentDatagrams)
		c.datagrams[c.newest].id, c.datagrams[c.newest].flow = h.Datagram, h.Flow
		return h.Flow
	}
	for age := range c.known { // the newest entry usually matches
		if d := c.datagrams[(c.newest+recentDatagrams-age)%recentDatagrams]; d.id == h.Datagram {
			return d.flow
		}
	}
	return h.Flow
}
