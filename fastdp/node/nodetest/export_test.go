package nodetest

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh"
)

// Screener returns what the host's DNS server would ask about a query for an outside name.
func (h *Host) Screener() machine.Screener {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.screener
}

// HideCookies makes the kernel behave like Linux before 5.14, where a namespace has only its inode number.
func (h *Host) HideCookies() { h.kernel.fake.HideCookies() }

// HostPorts returns the host's own interfaces in named networks, as the kernel has them.
func (h *Host) HostPorts() []hostnet.Attachment {
	return slices.DeleteFunc(h.kernel.fake.Attachments(""), func(a hostnet.Attachment) bool { return a.TAP })
}

// RenameNetNS gives a namespace another path.
func (h *Host) RenameNetNS(old, next string) { h.kernel.fake.RenameNetNS(old, next) }

// RemovePort deletes the interface of a workload, and leaves its namespace.
func (h *Host) RemovePort(port string) error { return h.kernel.RemovePair(port) }

// Seal gives a port the tc filters of a workload with access rules.
func (h *Host) Seal(port string) { h.kernel.seal(port, true) }

// Restrictions returns the restrictions in the host's firewall.
func (h *Host) Restrictions() hostnet.Restrictions {
	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()
	return h.kernel.restricted
}

// JoinLAN gives the host an address on a LAN. responds says whether an address responds to the host's ARP requests.
func (h *Host) JoinLAN(own netip.Prefix, responds func(netip.Addr) bool) {
	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()
	h.kernel.lan = lan{own, responds, map[netip.Addr]neighbour{}}
	chans.Wake(h.kernel.lanChanged)
}

// SetOnLinkRoutes replaces the host's routes without a gateway.
func (h *Host) SetOnLinkRoutes(destinations ...netip.Prefix) {
	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()
	h.kernel.onLink = destinations
	chans.Wake(h.kernel.lanChanged)
}

// SendToLAN updates the ARP table as a packet to each address does. Linux trusts an entry for up to 45 seconds.
func (h *Host) SendToLAN(to ...netip.Addr) {
	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()
	l := h.kernel.lan
	for _, addr := range to {
		if !l.own.Contains(addr) {
			continue // the packet takes the default route
		}
		if !l.neighbours[addr].resolved || time.Since(l.neighbours[addr].updated) > 45*time.Second {
			l.neighbours[addr] = neighbour{l.responds(addr), time.Now()}
		}
	}
}

// Kill is like Crash, but also discards what the node writes to its files while it stops.
func (h *Host) Kill() {
	synctest.Wait()
	dir := h.dir(node.Config{})
	before := dir + ".before"
	err := os.CopyFS(before, os.DirFS(dir))
	h.Crash()
	if err := errors.Join(err, os.RemoveAll(dir), os.Rename(before, dir)); err != nil {
		h.network.t.Fatal(err)
	}
}

// LastReviewEnds reports whether the latest review of the open connections would have ended a connection.
func (h *Host) LastReviewEnds(f gate.Flow) bool {
	h.kernel.mu.Lock()
	judge := h.kernel.lastReview
	h.kernel.mu.Unlock()
	return judge != nil && judge(f) == gate.End
}

// AddExit gives every namespace a further interface.
func (h *Host) AddExit(name string) {
	h.kernel.mu.Lock()
	defer h.kernel.mu.Unlock()
	h.kernel.exits = append(h.kernel.exits, name)
}

// TCP returns the host's access to the underlay, for a peer that is no node.
func (h *Host) TCP() mesh.Network { return h.network.underlay.Host(h.name).TCP }

// Dir returns the default directory of the host's node.
func (h *Host) Dir() string { return h.dir(node.Config{}) }
