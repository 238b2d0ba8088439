package host

import (
	"net"
	"sync"
)

// ProbeMACs returns the pool of MAC addresses for hostnet.Probe.
func (h *Host) ProbeMACs() *MACPool { return &h.probeMACs }

// A MACPool holds the MAC addresses of closed probes. Every peer learns a probe's address, so regular checks
// with new addresses would fill the FDBs of the whole cluster. It is safe for concurrent use.
type MACPool struct {
	mu   sync.Mutex
	free []net.HardwareAddr // oldest first
}

// Take returns an unused address.
func (p *MACPool) Take() (mac net.HardwareAddr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.free) == 0 {
		return randomMAC()
	}
	mac, p.free = p.free[0], p.free[1:]
	return mac
}

// Put returns an address to the pool.
func (p *MACPool) Put(mac net.HardwareAddr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, mac)
}
