// Package hostresolver reads which name servers the host uses and runs, and resolves the targets of
// the mesh with them.
package hostresolver

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	port          = 53
	maxResolvConf = 1 << 20
)

// LookupTarget returns the IPv4 addresses of a target, which is an SRV name or a host with an optional
// port. If ipv6 is set, it returns the IPv6 addresses too. Otherwise it sends no AAAA query, which some name
// servers leave unanswered.
func LookupTarget(ctx context.Context, target string, ipv6 bool) []netip.Addr {
	network := "ip4"
	if ipv6 {
		network = "ip"
	}

	if srvname.Is(target) {
		var addrs []netip.Addr
		found, _ := srvname.Lookup(ctx, srvname.System(network), target)
		for _, a := range found {
			addrs = append(addrs, a.Addr())
		}
		return addrs
	}

	target = hosttarget.Split(target).Address
	if host, _, err := net.SplitHostPort(target); err == nil {
		target = host
	}
	addrs, _ := net.DefaultResolver.LookupNetIP(ctx, network, strings.Trim(target, "[]")) // the mesh reports targets that do not resolve
	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}
	return addrs
}

// Servers returns the name servers of the host and of systemd-resolved, and those in the file other.
func Servers(other string) []netip.Addr {
	return ServersIn("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf", other)
}

// IsResolvedStub reports whether an address belongs to systemd-resolved, which turns its stub resolver off if
// another program holds the address.
func IsResolvedStub(addr netip.Addr) bool {
	return addr == netip.AddrFrom4([4]byte{127, 0, 0, 53}) || addr == netip.AddrFrom4([4]byte{127, 0, 0, 54})
}

// HasLocalServer reports whether another program listens on port 53 of an IPv4 loopback address, or
// /etc/resolv.conf says that systemd-resolved will. own lists the addresses of the caller's own sockets.
func HasLocalServer(own ...netip.AddrPort) bool {
	if slices.ContainsFunc(ServersIn("/etc/resolv.conf"), IsResolvedStub) {
		return true
	}
	return slices.ContainsFunc(Sockets(), func(addr netip.Addr) bool {
		return addr.Is4() && addr.IsLoopback() && !slices.Contains(own, netip.AddrPortFrom(addr, port))
	})
}

// Sockets returns the addresses on which UDP port 53 is bound in the calling thread's network namespace.
func Sockets() (addrs []netip.Addr) {
	for _, name := range []string{"udp", "udp6"} {
		table, _ := os.ReadFile("/proc/thread-self/net/" + name) // only Linux has the files
		addrs = append(addrs, parseResolverSockets(string(table))...)
	}
	return addrs
}

// parseResolverSockets returns the addresses of the sockets on port 53 in a table in the format of /proc/net/udp.
func parseResolverSockets(table string) (addrs []netip.Addr) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		digits, isResolver := strings.CutSuffix(fields[1], ":0035")
		if !isResolver {
			continue
		}
		raw, err := hex.DecodeString(digits)
		if err != nil || len(raw)%4 != 0 {
			continue
		}

		// The kernel prints each four bytes of the address as a number.
		for word := range slices.Chunk(raw, 4) {
			binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
		}
		if addr, ok := netip.AddrFromSlice(raw); ok {
			addrs = append(addrs, addr.Unmap())
		}
	}
	return addrs
}

// ServersIn returns the name servers in files that have the format of resolv.conf.
func ServersIn(paths ...string) (list []netip.Addr) {
	for _, path := range paths {
		text, _ := textfile.ReadRegular(path, maxResolvConf) // any of the files may be missing
		list = append(list, ParseServers(text)...)
	}
	return list
}

// ParseServers returns the name servers in the text of a resolv.conf file.
func ParseServers(text []byte) (list []netip.Addr) {
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) >= 2 && words[0] == "nameserver" {
			if addr, err := netip.ParseAddr(words[1]); err == nil {
				list = append(list, addr.Unmap())
			}
		}
	}
	return list
}
