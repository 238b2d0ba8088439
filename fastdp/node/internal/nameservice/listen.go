package nameservice

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/format/hostresolver"
)

// bindRetry is the time until an address that could not be bound is tried again. Each attempt reads all devices.
const bindRetry = 10 * time.Second

// listening is the state of the sockets that follow the host's addresses.
type listening struct {
	wanted  atomic.Pointer[[]netip.AddrPort] // the result of dnsserver.Config.Addresses
	running chan struct{}                    // closed when the server runs, and can therefore bind addresses
	retry   *time.Timer                      // fires when Rebind is due although nothing has changed

	resolversMu sync.Mutex // taken before mu

	mu       sync.Mutex
	docker   []netip.Addr // of Docker's bridge
	bridge   []netip.Addr // of our bridge, including addresses that were added by hand
	host     hostAddrs
	others   otherServers // empty unless the server shares port 53
	silent   []netip.Addr // see findSilentServers
	failed   map[netip.AddrPort]error
	required []netip.Addr // the addresses that workloads use, on the overlay and on Docker's bridge
	omitted  int          // addresses beyond maxHostAddrs
}

// followsAddresses reports whether the server binds addresses one by one, instead of a configured address.
func (n *Service) followsAddresses() bool {
	return n.cfg.Listen == "" || n.cfg.Listen == overlayip.ResolverOnBridges
}

// listenDNS opens the sockets for the configured address, if there is one.
func (n *Service) listenDNS() (*dnsserver.Sockets, error) {
	if n.cfg.Listen == "" && hostresolver.HasLocalServer(n.kept.inherited()...) {
		// The host's programs do not need this server then, and containers may publish port 53 on the host's addresses.
		n.cfg.Log.Info("the host has its own resolver; listening for DNS queries only on Docker's bridge and the overlay")
		n.cfg.Listen = overlayip.ResolverOnBridges
	}
	if n.followsAddresses() {
		n.startSharing()
		return nil, nil
	}
	addr := n.cfg.Listen
	if addr == overlayip.ResolverWildcard {
		n.kept.dropFallback()
	}
	sockets, err := n.kept.listenFixed(addr, dnsserver.Listen)
	switch {
	case errors.Is(err, syscall.EADDRINUSE) && addr == overlayip.ResolverWildcard:
		// Scripts often repeat this value, which is Weave Net's default, on hosts with systemd-resolved too.
		n.cfg.Log.Warn("another DNS server uses port 53; listening only on Docker's bridge and the overlay")
		n.cfg.Listen = overlayip.ResolverOnBridges
		return nil, nil
	case errors.Is(err, syscall.EADDRNOTAVAIL): // for example the address of docker0 at boot
		n.cfg.Log.Warn("DNS server is waiting for its listen address to appear on this host", "addr", addr)
		sockets, err = n.kept.listenFixed(addr, dnsserver.ListenAhead)
	}
	if err != nil {
		return nil, fmt.Errorf("listen for DNS queries on %s: %w; choose another address with %s", addr, err, n.cfg.Terms.Of(nodeext.TermResolverAddr))
	}
	return sockets, nil
}

// initListening returns the function for [dnsserver.Config.Addresses].
func (n *Service) initListening() func() ([]netip.AddrPort, error) {
	l := &n.listening
	l.wanted.Store(new([]netip.AddrPort))
	l.running = make(chan struct{})
	l.retry = time.AfterFunc(bindRetry, func() { chans.Wake(n.changed) })
	l.retry.Stop()
	l.host = hostAddrs{bridge: n.cfg.Bridge, restarted: n.cfg.Restarted, resolvers: hostresolver.ServersIn("/etc/resolv.conf")}
	started := sync.OnceFunc(func() { close(l.running) })
	return func() ([]netip.AddrPort, error) {
		started()
		return *l.wanted.Load(), nil
	}
}

// noteDevices records the host's addresses for the next call of Rebind.
func (n *Service) noteDevices(devices []machine.AddressedDevice) {
	l := &n.listening
	l.mu.Lock()
	defer l.mu.Unlock()
	l.docker, l.bridge = nil, nil
	for _, d := range devices {
		for _, p := range d.Addresses {
			switch {
			case !p.Addr().Is4() || !n.followsAddresses():
			case d.Name == n.cfg.DockerBridge:
				l.docker = append(l.docker, p.Addr())
			case d.Name == n.cfg.Bridge:
				l.bridge = append(l.bridge, p.Addr())
			}
		}
	}
	if n.cfg.Listen == "" {
		l.host.update(devices, time.Now())
	}
}

// overlayPrefixes returns the host's addresses in all networks.
func (n *Service) overlayPrefixes() []netip.Prefix {
	prefixes := n.cfg.HostAddrs.Addresses()
	for _, att := range n.attachments.HostInterfaces() {
		prefixes = append(prefixes, att.Addresses...)
	}
	for _, gateway := range n.attachments.Gateways.Served() {
		prefixes = append(prefixes, netip.PrefixFrom(gateway.Addr, gateway.Addr.BitLen()))
	}
	return prefixes
}

// overlayAddrs returns the host's addresses on the overlay that the configured address does not cover.
func (n *Service) overlayAddrs() (addrs []netip.Addr) {
	if n.sockets != nil && n.sockets.Addr().Addr() != netip.IPv4Unspecified() {
		return nil
	}
	v4, v6 := overlayip.Split(n.overlayPrefixes())
	if n.sockets != nil {
		v4 = nil
	}
	for _, p := range append(v4, v6...) {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}

// Rebind makes the server listen on the current addresses. It takes the host's addresses on the overlay from
// the node's records and does not ask the kernel, so a request that may have added such an address can call it.
func (n *Service) Rebind() {
	running := n.Server != nil && chans.IsClosed(n.listening.running)
	n.rebind()
	if n.Table == nil {
		return
	}

	n.listening.resolversMu.Lock() // otherwise an older list could be set last
	defer n.listening.resolversMu.Unlock()

	resolvers := n.resolvers()
	n.rules.SetResolvers(resolvers)

	// A daemon that fails to start must leave the rules of the previous run alone.
	if running {
		addrs := n.sharedAddrs()
		addrs.Held = slices.Concat(resolvers, n.boundAddrs(), addrs.Shared)
		n.hold.Set(addrs)
	}
}

// boundAddrs returns the addresses that have their own sockets for port 53.
func (n *Service) boundAddrs() (addrs []netip.Addr) {
	for _, a := range n.Server.Status().Addresses {
		if a.Port() == overlayip.ResolverPort && !a.Addr().IsUnspecified() {
			addrs = append(addrs, a.Addr())
		}
	}
	return addrs
}

// resolvers returns the host's addresses on the overlay and on Docker's bridge at which port 53 leads to the server.
func (n *Service) resolvers() (addrs []netip.Addr) {
	l := &n.listening
	l.mu.Lock()
	defer l.mu.Unlock()
	addrs = l.dockerAddrs()
	for _, p := range n.overlayPrefixes() {
		addrs = append(addrs, p.Addr())
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.DeleteFunc(slices.Compact(addrs), func(addr netip.Addr) bool {
		return !n.listensAt(addr) || l.failed[netip.AddrPortFrom(addr, overlayip.ResolverPort)] != nil
	})
}

func (n *Service) rebind() {
	if n.Server == nil {
		return
	}
	l, port := &n.listening, uint16(overlayip.ResolverPort)
	if n.sockets != nil {
		port = n.sockets.Addr().Port()
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	// The order matters, because clients use the first address for "docker run --dns".
	l.required = slices.Concat(l.dockerAddrs(), n.overlayAddrs(), l.bridge)

	// If the server shares the port, binding an address does not reveal that another server has it.
	optional, next := l.host.due(time.Now())
	optional = slices.DeleteFunc(optional, func(addr netip.Addr) bool {
		if slices.Contains(l.docker, addr) || slices.Contains(l.required, addr) {
			return true
		}
		if l.others.receive(addr) {
			n.yield(addr)
			return true
		}
		return false
	})
	l.omitted = max(0, len(optional)-maxHostAddrs)

	var wanted, sockets []netip.AddrPort
	for _, ip := range slices.Concat(l.required, optional[:len(optional)-l.omitted]) {
		addr := netip.AddrPortFrom(ip, port)
		wanted = append(wanted, addr)
		sockets = append(sockets, n.socketAddr(addr))
	}
	l.wanted.Store(&wanted)
	n.kept.retain(sockets)

	failed := bindErrors(n.Server.Rebind(), port)
	if len(failed) > 0 && next.IsZero() {
		next = time.Now().Add(bindRetry)
	}

	for addr, err := range failed {
		isOptional := slices.Contains(optional, addr.Addr())
		switch {
		case errors.Is(err, syscall.EADDRNOTAVAIL): // the address is about to be added, or was just removed
			delete(failed, addr)
		case errors.Is(err, syscall.EADDRINUSE) && isOptional:
			n.yield(addr.Addr())
			delete(failed, addr)
		case l.failed[addr] == nil:
			n.cfg.Log.Warn("cannot listen for DNS queries", "addr", addr, "err", err)
		}
	}
	l.failed = failed
	if !next.IsZero() {
		l.retry.Reset(time.Until(next))
	}
}

// yield leaves an address outside the overlay to another server. The caller must hold listening.mu.
func (n *Service) yield(addr netip.Addr) {
	n.cfg.Log.Info("address left to another DNS server", "addr", addr)
	n.listening.host.yield(addr)
}

// bindErrors splits the error of [dnsserver.Server.Rebind] by address. The keys have the port at which the
// server answers, even if its sockets have another port.
func bindErrors(err error, port uint16) map[netip.AddrPort]error {
	failed := map[netip.AddrPort]error{}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return failed
	}
	for _, err := range joined.Unwrap() {
		if op, ok := errors.AsType[*net.OpError](err); ok && op.Addr != nil {
			addr, _ := netip.ParseAddrPort(op.Addr.String()) // it was formatted from an AddrPort
			cause := op.Err
			if addr.Port() != port {
				cause = fmt.Errorf("port %d: %w", addr.Port(), cause)
			}
			failed[netip.AddrPortFrom(addr.Addr(), port)] = cause
		}
	}
	return failed
}

// Problems returns the addresses on which the server should listen but does not, the networks that overload it, and
// the clients that it refuses.
func (n *Service) Problems() (list []problem.Problem) {
	l := &n.listening
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, addr := range slices.SortedFunc(maps.Keys(l.failed), netip.AddrPort.Compare) {
		list = append(list, problem.DNSNotListening.New(addr.String(), "the DNS server cannot listen on %s: %v", addr, l.failed[addr]))
	}
	if l.omitted > 0 {
		p := problem.DNSNotListening.New("", "the DNS server listens on %d addresses outside the overlay, and omits the other %d", maxHostAddrs, l.omitted)
		p.Remedy, p.Warning = "listen on 0.0.0.0:53 with "+n.cfg.Terms.Of(nodeext.TermResolverAddr), true
		list = append(list, p)
	}
	return slices.Concat(list, n.sharingProblems(), l.silentServers(), n.overloads(), n.refusedClients())
}

// listensAt reports whether the configuration makes the server listen on port 53 of an address on the overlay.
func (n *Service) listensAt(addr netip.Addr) bool {
	listen, _ := netip.ParseAddrPort(n.cfg.Listen)
	if n.sockets != nil {
		listen = n.sockets.Addr()
	}
	return n.followsAddresses() || listen.Port() == overlayip.ResolverPort && (listen.Addr().IsUnspecified() || listen.Addr() == addr)
}

// ResolverFor returns the first of the host's addresses at which a workload can query the server, or zero.
func (n *Service) ResolverFor(att workload.Record, host []netip.Prefix) netip.Addr {
	v4, v6 := overlayip.Split(host)
	for _, p := range append(v4, v6...) {
		addr := p.Addr()
		onLink := slices.ContainsFunc(att.Addresses, func(own netip.Prefix) bool { return own.Contains(addr) })
		if n.listensAt(addr) && (onLink || addr == att.Gateway || addr == att.Gateway6) {
			return addr
		}
	}
	return netip.Addr{}
}
