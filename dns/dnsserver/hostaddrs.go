package dnsserver

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// hostAddrsInterval is the minimum time between two readings of the host's addresses. A host may have
// thousands of addresses, so a query must not cause a reading of its own.
const hostAddrsInterval = 5 * time.Second

// hostAddrs tracks the addresses of the host's interfaces, which a wildcard socket listens on. The zero
// value is ready for use. It is safe for concurrent use.
type hostAddrs struct {
	mu    sync.Mutex
	read  time.Time // when addrs was last read
	addrs map[netip.Addr]bool
}

// contains reports whether addr is an address of this host.
func (h *hostAddrs) contains(addr netip.Addr, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	if now.Sub(h.read) >= hostAddrsInterval {
		h.read = now
		h.addrs = interfaceAddrs()
	}
	return h.addrs[addr]
}

// interfaceAddrs returns the host's addresses. The result is empty if a sandbox hides them.
func interfaceAddrs() map[netip.Addr]bool {
	list, _ := net.InterfaceAddrs()

	addrs := make(map[netip.Addr]bool, len(list))
	for _, a := range list {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addrs[prefix.Addr()] = true
		}
	}
	return addrs
}
