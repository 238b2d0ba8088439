package nameservice

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/hostresolver"
)

const (
	keptKind = "dns "
	// maxKeptAddrs leaves room in the handover for other sockets on a host with very many addresses.
	maxKeptAddrs = 96
)

// keptSockets opens the server's sockets through the handover, so that they outlive the process.
type keptSockets struct {
	files  *handover.Store
	prefix string // of the entries' names

	mu    sync.Mutex
	names []string // of the entries that listen has opened
}

// newKeptSockets drops the sockets that a previous run has opened for another value of Config.Listen,
// because a wildcard socket and the sockets of single addresses exclude each other.
func newKeptSockets(c Config) *keptSockets {
	k := &keptSockets{files: c.Files, prefix: keptKind + "(" + c.Listen + ") "}
	k.files.DropOutdated(keptKind, k.prefix)
	if c.Disabled {
		k.files.Drop(k.files.Unclaimed(keptKind)...)
	}
	return k
}

// inherited returns the addresses of the previous run's sockets.
func (k *keptSockets) inherited() (addrs []netip.AddrPort) {
	for _, name := range k.files.Unclaimed(k.prefix) {
		if addr, err := netip.ParseAddrPort(strings.TrimPrefix(name, k.prefix)); err == nil {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// dropFallback drops the sockets that a previous run opened because another DNS server kept it from binding
// 0.0.0.0:53, unless that server is still there. The sockets would otherwise block the wildcard themselves.
func (k *keptSockets) dropFallback() {
	fallback := slices.DeleteFunc(k.inherited(), func(a netip.AddrPort) bool { return !a.Addr().Is4() || a.Addr().IsUnspecified() })
	if len(fallback) == 0 || hasOtherServer(fallback) {
		return
	}
	for _, addr := range fallback {
		k.files.Drop(k.prefix + addr.String())
	}
}

// hasOtherServer reports whether UDP port 53 is bound on an IPv4 address that is not in own.
func hasOtherServer(own []netip.AddrPort) bool {
	return slices.ContainsFunc(hostresolver.Sockets(), func(addr netip.Addr) bool {
		return addr.Is4() && !slices.Contains(own, netip.AddrPortFrom(addr, overlayip.ResolverPort))
	})
}

// dropPort drops the previous run's sockets on a port.
func (k *keptSockets) dropPort(port uint16) {
	var names []string
	for _, addr := range k.inherited() {
		if addr.Port() == port {
			names = append(names, k.prefix+addr.String())
		}
	}
	k.files.Drop(names...)
}

// listenFixed opens the sockets for a configured address, which stay until the configuration changes.
func (k *keptSockets) listenFixed(addr string, listen func(string) (*dnsserver.Sockets, error)) (*dnsserver.Sockets, error) {
	return handover.Open(k.files, k.prefix+addr, dnsserver.FileSockets, func() (*dnsserver.Sockets, error) { return listen(addr) })
}

// listen opens the sockets for one of the addresses that the server follows. The server asks for the addresses on the overlay first.
func (k *keptSockets) listen(addr string) (*dnsserver.Sockets, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	name := k.prefix + addr
	if len(k.names) >= maxKeptAddrs && !k.files.Has(name) {
		return dnsserver.Listen(addr)
	}
	sockets, err := k.listenFixed(addr, dnsserver.Listen)
	if err == nil {
		k.names = append(k.names, name)
	}
	return sockets, err
}

// retain drops the sockets that are not wanted any more, including those of the previous run.
func (k *keptSockets) retain(wanted []netip.AddrPort) {
	k.mu.Lock()
	defer k.mu.Unlock()
	isWanted := make(map[string]bool, len(wanted))
	for _, addr := range wanted {
		isWanted[k.prefix+addr.String()] = true
	}
	known := slices.Concat(k.names, k.files.Unclaimed(keptKind))
	k.files.Drop(slices.DeleteFunc(known, func(name string) bool { return isWanted[name] })...)
	k.names = slices.DeleteFunc(k.names, func(name string) bool { return !isWanted[name] })
}
