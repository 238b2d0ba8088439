package nameservice

import (
	"net/netip"
	"regexp"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/format/hostresolver"
)

const (
	// ownerHeadStart is how long the owner of a new network has to start its own name server. Podman,
	// libvirt, LXD and NetworkManager start that server right after they have added the address.
	ownerHeadStart = 5 * time.Second
	// maxHostAddrs limits the addresses outside the overlay, each of which costs two sockets and two goroutines.
	maxHostAddrs = 1024
)

var (
	// reservedDevices matches the default names of bridges whose owners run a name server there. Podman's
	// first bridge has no name server. The addresses of kube-ipvs0 belong to Kubernetes services.
	reservedDevices = regexp.MustCompile(`^((cni-)?podman[1-9]\d*|(virbr|lxcbr|lxdbr|incusbr)\d+|kube-ipvs0)$`)
	// dockerNetworks matches the bridges of user-defined Docker networks, which have no name server.
	dockerNetworks = regexp.MustCompile(`^br-[0-9a-f]{12}$`)
)

// hostAddrs selects the host's IPv4 addresses outside the overlay on which the server listens. The wildcard
// address would keep every other name server from starting, including the servers of container networks.
//
// Those networks can have any name, so the address of a new network is bound only after a delay. An address
// that another server holds by then is left to that server permanently, so that the server can restart.
// hostAddrs does no I/O, and is not safe for concurrent use.
type hostAddrs struct {
	bridge    string       // of the overlay
	restarted bool         // the bridges that exist at the first update were there during the previous run
	resolvers []netip.Addr // the host's own name servers, which may be this server
	list      []hostAddr
	updated   bool
}

type hostAddr struct {
	deviceAddr
	notBefore time.Time
	taken     bool // by another server
}

// deviceAddr identifies an address. A bridge that is created again has a new index.
type deviceAddr struct {
	device int
	addr   netip.Addr
}

// update replaces the known addresses with the addresses of the devices.
func (h *hostAddrs) update(devices []machine.AddressedDevice, now time.Time) {
	previous, configured := map[deviceAddr]hostAddr{}, map[int]bool{}
	for _, a := range h.list {
		previous[a.deviceAddr] = a
		configured[a.device] = configured[a.device] || !now.Before(a.notBefore)
	}
	h.list = nil
	for _, d := range withLoopback(devices, h.resolvers) {
		if reservedDevices.MatchString(d.Name) || d.Owner != "" && d.Owner != h.bridge {
			continue
		}
		var notBefore time.Time
		if h.isNewNetwork(d, configured[d.Index]) {
			notBefore = now.Add(ownerHeadStart)
		}
		for _, p := range d.Addresses {
			if !p.Addr().Is4() || hostresolver.IsResolvedStub(p.Addr()) {
				continue
			}
			a, known := previous[deviceAddr{d.Index, p.Addr()}]
			if !known {
				a = hostAddr{deviceAddr: deviceAddr{d.Index, p.Addr()}, notBefore: notBefore}
				// At boot, the local resolver that resolv.conf names may still be starting.
				if !h.updated && !h.restarted && a.addr.IsLoopback() && slices.Contains(h.resolvers, a.addr) {
					a.notBefore = now.Add(ownerHeadStart)
				}
			}
			h.list = append(h.list, a)
		}
	}
	h.updated = true
}

// isNewNetwork reports whether a new address of a device may be about to get a name server. A further
// address of a network card is usually a floating address, whose clients are already waiting.
func (h *hostAddrs) isNewNetwork(d machine.AddressedDevice, configured bool) bool {
	switch {
	case d.Name == h.bridge || dockerNetworks.MatchString(d.Name):
		return false
	case !h.updated:
		return d.LocalBridge && !h.restarted
	}
	return d.LocalBridge || !configured
}

// due returns the addresses to listen on, and the time at which the next address is due, or zero.
func (h *hostAddrs) due(now time.Time) (addrs []netip.Addr, next time.Time) {
	for _, a := range h.list {
		switch {
		case a.taken:
		case !now.Before(a.notBefore):
			addrs = append(addrs, a.addr)
		case next.IsZero() || a.notBefore.Before(next):
			next = a.notBefore
		}
	}
	return addrs, next
}

// yield leaves an address to another server until the address is removed from its device.
func (h *hostAddrs) yield(addr netip.Addr) {
	for i := range h.list {
		h.list[i].taken = h.list[i].taken || h.list[i].addr == addr
	}
}

// taken returns the addresses that were left to other servers.
func (h *hostAddrs) taken() (addrs []netip.Addr) {
	for _, a := range h.list {
		if a.taken {
			addrs = append(addrs, a.addr)
		}
	}
	return addrs
}

// withLoopback returns a copy of the devices in which the loopback device has further addresses. The kernel
// accepts all of 127.0.0.0/8, but lists only 127.0.0.1.
func withLoopback(devices []machine.AddressedDevice, further []netip.Addr) []machine.AddressedDevice {
	devices = slices.Clone(devices)
	for i, d := range devices {
		for _, addr := range further {
			if d.Name == "lo" && addr.IsLoopback() {
				devices[i].Addresses = append(slices.Clip(devices[i].Addresses), netip.PrefixFrom(addr, addr.BitLen()))
			}
		}
	}
	return devices
}
