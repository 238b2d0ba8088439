package nameservice

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/device"
)

// listenDNS opens the sockets of the DNS server. It returns nil if a system resolver occupies the
// default address, in which case the server listens on bridgeDNSAddresses.
func (n *Service) listenDNS() (*dnsserver.Sockets, error) {
	addr := n.cfg.Listen
	sockets, err := dnsserver.Listen(addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE) && overlayip.CanFallBack(addr):
		n.cfg.Log.Info("another DNS server uses port 53; listening only on Docker's bridge and the overlay")
		return nil, nil
	case errors.Is(err, syscall.EADDRNOTAVAIL): // for example the address of docker0 at boot
		n.cfg.Log.Warn("DNS server is waiting for its listen address to appear on this host", "addr", addr)
		sockets, err = dnsserver.ListenAhead(addr)
	}
	if err != nil {
		return nil, fmt.Errorf("listen for DNS queries on %s: %w; choose another address with %s", addr, err, n.cfg.Terms.Of(nodeext.TermResolverAddr))
	}
	return sockets, nil
}

// bridgeDNSAddresses returns the addresses at which containers can reach this host. The order
// matters, because clients use the first address for "docker run --dns". If the server has its
// sockets on 0.0.0.0, the result holds only the host's IPv6 addresses on the overlay.
func (n *Service) bridgeDNSAddresses() (addrs []netip.AddrPort, err error) {
	bridges, port := slices.Clone(n.cfg.Bridges), uint16(overlayip.ResolverPort)
	if n.sockets != nil {
		bridges, port = nil, n.sockets.Addr().Port()
	} else if n.attachments != nil {
		for _, att := range n.attachments.HostInterfaces() {
			if att.Interface != "" {
				bridges = append(bridges, att.Interface)
			}
		}
	}
	for _, bridge := range bridges {
		prefixes, err := n.cfg.Machine.Addresses(bridge)
		if err != nil && !errors.Is(err, device.ErrNoDevice) {
			return nil, err
		}
		for _, p := range prefixes {
			addrs = append(addrs, netip.AddrPortFrom(p.Addr(), port))
		}
	}
	if n.pools.V6 != nil {
		actual, _ := n.cfg.HostAddrs.Actual()
		_, v6 := overlayip.Split(actual)
		for _, p := range v6 {
			addrs = append(addrs, netip.AddrPortFrom(p.Addr(), port))
		}
	}
	return addrs, nil
}

// ResolverFor returns the first of the host's addresses at which a workload can query the server, or zero.
func (n *Service) ResolverFor(att store.Attachment, host []netip.Prefix) netip.Addr {
	listen, _ := netip.ParseAddrPort(n.cfg.Listen)
	if n.sockets != nil {
		listen = n.sockets.Addr()
	}
	v4, v6 := overlayip.Split(host)
	for _, p := range append(v4, v6...) {
		addr := p.Addr()
		listens := listen.Port() == overlayip.ResolverPort && (listen.Addr().IsUnspecified() || listen.Addr() == addr)
		onLink := slices.ContainsFunc(att.Addresses, func(own netip.Prefix) bool { return own.Contains(addr) })
		if listens && (onLink || addr == att.Gateway || addr == att.Gateway6) {
			return addr
		}
	}
	return netip.Addr{}
}

// Rebind makes the server listen on an address that the host has just got, without waiting for the next repair.
func (n *Service) Rebind() {
	if n.Server != nil && n.sockets == nil {
		_ = n.Server.Rebind() // the repair task reports the error
	}
}
