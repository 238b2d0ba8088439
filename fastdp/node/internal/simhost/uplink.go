package simhost

import (
	"net/netip"
	"time"
)

// StallUplink holds all packets from and to a host for some time without losing any, as a mobile link does
// during a handover between cells. It returns when the stall is over. Calls must not overlap.
func (n *Network) StallUplink(h *Host, length time.Duration) {
	end := time.Now().Add(length)
	n.udp.Shape(func(from, to netip.AddrPort, size int) time.Duration {
		delay := n.shape(from, to, size)
		if delay < 0 || (from.Addr() != h.addr && to.Addr() != h.addr) {
			return delay
		}
		return delay + max(0, time.Until(end))
	})
	defer n.udp.Shape(n.shape)

	for _, other := range n.all() {
		if other != h {
			defer n.Block(TCP, h, other)()
		}
	}
	time.Sleep(length)
}
