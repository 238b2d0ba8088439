package nameservice

import (
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/internal/host/dnshold"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/hostresolver"
)

// otherServersPoll is the time between two searches for other name servers, because the kernel announces no new
// sockets. The rules give such a server its queries at once. Until the search has found it, though, our server
// takes the address for its own, and does not forward queries to it.
const otherServersPoll = 5 * time.Second

// startSharing moves the server's sockets off port 53 if the host permits that, so that other name servers and
// containers can bind the port at any time. See package dnshold.
func (n *Service) startSharing() {
	n.sharingErr = dnshold.CheckSharing()
	if n.sharingErr != nil {
		n.cfg.Log.Info("DNS server cannot share port 53 with other programs", "err", n.sharingErr)
		return
	}

	n.shares = true
	n.kept.dropPort(overlayip.ResolverPort) // these would look like the sockets of another server
}

// listenAt implements [dnsserver.Config.Listen].
func (n *Service) listenAt(addr string) (*dnsserver.Sockets, error) {
	parsed, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	return n.kept.listen(n.socketAddr(parsed).String())
}

// socketAddr returns the address of the sockets that receive the queries for addr.
func (n *Service) socketAddr(addr netip.AddrPort) netip.AddrPort {
	if n.shares {
		return netip.AddrPortFrom(addr.Addr(), dnshold.SocketPort)
	}
	return addr
}

// sharedAddrs returns the addresses whose queries the rules must pass to the server. It does not ask the server,
// which lists no addresses once it has stopped, whereas its sockets may stay open for the next run.
func (n *Service) sharedAddrs() (addrs dnshold.Addresses) {
	if !n.shares {
		return addrs
	}

	l := &n.listening
	l.mu.Lock()
	defer l.mu.Unlock()

	taken := l.host.taken()
	for _, wanted := range *l.wanted.Load() {
		addr := wanted.Addr()
		switch {
		case l.failed[wanted] != nil:
		case slices.Contains(l.docker, addr):
			addrs.Shared = append(addrs.Shared, addr)
			addrs.Docker = append(addrs.Docker, addr)
			addrs.DockerBridge = n.cfg.DockerBridge
		case slices.Contains(l.required, addr):
			addrs.Shared = append(addrs.Shared, addr)
			addrs.Reserved = append(addrs.Reserved, addr)
		case !slices.Contains(taken, addr):
			addrs.Shared = append(addrs.Shared, addr)
		}
	}
	return addrs
}

// otherServers lists the IPv4 addresses on which other programs have bound UDP port 53, in ascending order.
// The list contains 0.0.0.0 for a server on the wildcard address.
type otherServers []netip.Addr

// findOtherServers must be called only while the server shares the port, and so has no socket on it.
func findOtherServers() otherServers {
	addrs := hostresolver.Sockets()

	// The kernel does not list whether a socket on [::] receives IPv4 too. If it does, it blocks every address.
	if slices.Contains(addrs, netip.IPv6Unspecified()) && !slices.Contains(addrs, netip.IPv4Unspecified()) {
		probe, err := dnsserver.ListenAhead("192.0.2.53:53")
		if err == nil {
			_ = probe.Close()
		} else if errors.Is(err, syscall.EADDRINUSE) {
			addrs = append(addrs, netip.IPv4Unspecified())
		}
	}

	addrs = slices.DeleteFunc(addrs, netip.Addr.Is6)
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}

// receive reports whether another server has a socket for the queries to addr.
func (s otherServers) receive(addr netip.Addr) bool {
	return slices.Contains(s, addr) || slices.Contains(s, netip.IPv4Unspecified())
}

// noteOtherServers records the other servers for the next call of Rebind, and reports whether they have changed.
func (n *Service) noteOtherServers() (changed bool) {
	if !n.shares {
		return false
	}
	found := findOtherServers()

	l := &n.listening
	l.mu.Lock()
	defer l.mu.Unlock()

	changed = !slices.Equal(found, l.others)
	if changed {
		n.cfg.Log.Info("other DNS servers on this host changed", "addrs", found)
	}
	l.others = found
	return changed
}

// dockerAddrs returns the addresses of Docker's bridge at which no other server listens. Containers name such
// an address with --dns to reach a DNS filter on their host. The caller must hold l.mu.
func (l *listening) dockerAddrs() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(l.docker), l.others.receive)
}

// sharingProblems returns the problems with the rules that share port 53, or with their absence. The caller must
// hold listening.mu.
func (n *Service) sharingProblems() []problem.Problem {
	if err := n.hold.Err(); err != nil {
		p := problem.DNSNotListening.New("rules", "the DNS server gets no queries, because its nftables rules cannot be written: %v", err)
		p.Remedy = "restart the daemon, which then binds port 53 itself if the kernel refuses the rules"
		return []problem.Problem{p}
	}

	if errors.Is(n.sharingErr, syscall.EADDRINUSE) {
		p := problem.DNSPortNotShared.New("", "another program uses port %d, so the DNS server binds port 53; after a reboot it may take port %[1]d first", dnshold.SocketPort)
		p.Remedy = "move that program to another port, and restart the daemon"
		return []problem.Problem{p}
	}

	if taken := n.listening.host.taken(); n.sharingErr != nil && len(taken) > 0 {
		p := problem.DNSPortNotShared.New("", "after a reboot, the DNS server may take %s from the name server that has it now, because it cannot share port 53: %v", taken[0], n.sharingErr)
		return []problem.Problem{p}
	}
	return nil
}
