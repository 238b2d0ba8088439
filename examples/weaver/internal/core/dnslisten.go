package core

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"syscall"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/internal/dnsport"
	"github.com/overweave/overweave/internal/device"
)

// listenDNS opens the sockets of the DNS server. It returns nil if a system resolver occupies the
// default address, in which case the server listens on bridgeDNSAddresses.
func listenDNS(s *Services) (*dnsserver.Sockets, error) {
	addr := s.Config.DNSListen
	sockets, err := dnsserver.Listen(addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE) && dnsport.CanFallBack(addr):
		s.Log.Info("another DNS server uses port 53; listening only on Docker's bridge and the overlay")
		return nil, nil
	case errors.Is(err, syscall.EADDRNOTAVAIL): // for example the address of docker0 at boot
		s.Log.Warn("DNS server waits for its address, which this host does not have", "addr", addr)
		sockets, err = dnsserver.ListenAhead(addr)
	}
	if err != nil {
		return nil, fmt.Errorf("listening for DNS at %s (choose another address with --dns-listen-address, or --no-dns): %w", addr, err)
	}
	s.closeSocket(sockets)
	return sockets, nil
}

// bridgeDNSAddresses returns the addresses at which containers can reach this host. Docker's bridge
// comes first, because clients use the first address for "docker run --dns".
func bridgeDNSAddresses(s *Services) (addrs []netip.AddrPort, err error) {
	for _, bridge := range []string{cmp.Or(s.DockerBridge, "docker0"), s.Config.Bridge} {
		prefixes, err := device.Addresses(bridge)
		if err != nil && !errors.Is(err, device.ErrNoDevice) {
			return nil, err
		}
		for _, p := range prefixes {
			addrs = append(addrs, netip.AddrPortFrom(p.Addr(), dnsport.Port))
		}
	}
	return addrs, nil
}
