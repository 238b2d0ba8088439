package nameservice

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// refusalMemory is how long a refused client is a problem: long enough for its user to come and look.
const refusalMemory = 10 * time.Minute

// sharedSpace is the range of carrier-grade NAT (RFC 6598), which VPNs use like a private range.
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// admits implements dnsserver.Config.AllowClient. Like view, it runs for every query and must be cheap.
func (n *Service) admits(client netip.Addr) bool {
	if n.local.Load().isHost(client) {
		return true
	}
	if n.IsLocal(client) && !n.lan.Load().contains(client) {
		return true
	}

	// A workload may have been given an address outside the range.
	if _, known := n.attachments.OfAddress(client); known {
		return true
	}

	c := &n.cfg.Server
	if c.AllowClient != nil && c.AllowClient(client) {
		return true
	}
	if c.AllowZone == nil || !c.AllowZone(client) {
		n.refused.note(client)
	}
	return false
}

// overlappingLANs returns the subnets inside the overlay's range that the host reaches via another device.
// A laptop can join such a LAN at any time, and its machines must not pass for workloads.
func (n *Service) overlappingLANs(devices []machine.AddressedDevice) (list []netip.Prefix) {
	for _, d := range devices {
		onOverlay := d.Name == n.cfg.Bridge || d.Owner != "" || strings.HasPrefix(d.Name, netmac.HostPrefix)
		if onOverlay || d.LocalBridge {
			continue
		}

		list = append(list, slices.DeleteFunc(slices.Clone(d.Addresses), func(p netip.Prefix) bool {
			return p.IsSingleIP() || p.Bits() <= n.cfg.Range.Bits() || !n.cfg.Range.Contains(p.Addr())
		})...)
	}
	return list
}

// refusals remembers the last refused client that an administrator may have expected to get answers.
type refusals struct {
	mu     sync.Mutex
	client netip.Addr
	at     time.Time
}

// note ignores public addresses, because scanners query every public host all day.
func (r *refusals) note(client netip.Addr) {
	if !client.IsPrivate() && !client.IsLinkLocalUnicast() && !sharedSpace.Contains(client) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.client = client
	r.at = time.Now()
}

// refusedClients returns a problem if the server has recently refused a client with a private address.
func (n *Service) refusedClients() []problem.Problem {
	r := &n.refused
	r.mu.Lock()
	defer r.mu.Unlock()

	if !r.client.IsValid() || time.Since(r.at) >= refusalMemory {
		return nil
	}
	const format = "the DNS server has refused %s, which is outside this host, its local bridges and the overlay"
	return []problem.Problem{problem.DNSClientRefused.New("", format, r.client)}
}
