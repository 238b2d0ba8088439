package host

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/internal/kernel/device"
)

// This file tells the firewall which packets come from this host's workloads, which may use it as their gateway.

// portlessWorkloads is the firewall's name for Exposure.Workloads. No port has that name.
const portlessWorkloads = ""

// newcomers holds the addresses of AddWorkload until Exposure.Workloads can be expected to list them.
type newcomers struct {
	mu   sync.Mutex
	aged map[netip.Addr]bool // true after one call of Expose
}

// newcomerName returns the firewall's name for a newcomer. No port has a slash in its name.
func newcomerName(addr netip.Addr) string { return "new/" + addr.String() }

// AddWorkload is like hostnet.Host.AddWorkload.
func (h *Host) AddWorkload(addr netip.Addr) {
	n := &h.newcomers
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.aged == nil {
		n.aged = map[netip.Addr]bool{}
	}
	n.aged[addr] = false
	h.firewall.SetWorkload(newcomerName(addr), workloadWith([]netip.Addr{addr}))
}

// ageNewcomers counts a call of Expose. A newcomer outlasts the first call, whose list may be older than the newcomer.
func (h *Host) ageNewcomers() {
	n := &h.newcomers
	n.mu.Lock()
	defer n.mu.Unlock()

	for addr, aged := range n.aged {
		n.aged[addr] = true
		if aged {
			delete(n.aged, addr)
			h.firewall.SetWorkload(newcomerName(addr), firewall.Workload{})
		}
	}
}

// knownByMAC reports whether the record of a port does not list each address from which the workload sends.
func knownByMAC(p gate.Port) bool {
	hasSubnets := slices.ContainsFunc(p.AllowAddresses, func(subnet netip.Prefix) bool { return !subnet.IsSingleIP() })
	return p.Attached && (p.Router || hasSubnets || len(p.Addresses) == 0)
}

// adoptWorkloads passes on the ports of previous runs. It must precede the first check of the firewall, which would
// otherwise end their connections.
func (h *Host) adoptWorkloads(records []record) {
	for _, r := range records {
		if r.MAC == nil && knownByMAC(r.Port) {
			r.MAC, _ = device.PeerMAC(r.Name) // the container may have exited
		}
		h.firewall.SetWorkload(r.Name, workloadOf(r.Port))
	}
}

// workloadOf returns the sources of a port's packets. The result is zero if the port is not attached.
func workloadOf(p gate.Port) firewall.Workload {
	if _, isHost := p.HostInterface(); isHost {
		return firewall.Workload{}
	}

	w := firewall.Workload{Sources: slices.Clone(p.AllowAddresses)}
	for _, addr := range p.Addresses {
		w.Sources = append(w.Sources, singleAddress(addr.Addr()))
	}
	if knownByMAC(p) {
		w.MAC = p.MAC
		w.AnySource = len(w.Sources) == 0
	}
	return w
}

// workloadWith returns a workload that sends from a list of addresses.
func workloadWith(addrs []netip.Addr) (w firewall.Workload) {
	for _, addr := range addrs {
		w.Sources = append(w.Sources, singleAddress(addr))
	}
	return w
}

func singleAddress(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }
