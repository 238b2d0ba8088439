package podmandns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
)

const (
	// relayMark exempts the relay's own packets from interception. The kernel clears the mark when a
	// packet leaves the namespace.
	relayMark = 0x35
	// queryTable is the routing table of routeQueries, and queryPriority puts its rule after the default table.
	queryTable, queryPriority = 6753, 32853
)

// openRelay starts a relay in a namespace. Its nftables table disappears when the relay is closed or the
// process exits, so that the container's own servers get the queries while the daemon is down.
func openRelay(ref namespace.Ref, rules rules, resolver netip.Addr) (_ *relay, err error) {
	r := newRelay(rules, resolver)
	defer func() {
		if err != nil {
			r.close()
		}
	}()
	ns, err := ref.Open()
	if err != nil {
		return nil, err
	}
	r.closeWith(ns)
	finder, err := conntrack.OpenFinder(ns.Fd())
	if err != nil {
		return nil, err
	}
	r.closeWith(finder)
	r.dial = dialIn(ns)
	r.original = func(protocol uint8, local, client netip.AddrPort) (netip.Addr, error) {
		t, err := finder.Original(conntrack.Tuple{Protocol: protocol, Source: local, Destination: client})
		if err == nil && t.Destination.Port() != overlayip.ResolverPort {
			err = errors.New("the client has connected to the relay's own port")
		}
		return t.Destination.Addr(), err
	}
	var listeners []listener
	if err := ns.Do(func() (err error) { listeners, err = r.listen(); return err }); err != nil {
		return nil, err
	}
	release, err := intercept(ns, listeners)
	if err != nil {
		return nil, err
	}
	r.cleanups = append(r.cleanups, release)
	// A client that keeps its socket would otherwise stay with the server or the relay that it has used before.
	_, err = conntrack.Edit(ns.Fd(), func(e *conntrack.Entry) conntrack.Action {
		if e.Original.Protocol == unix.IPPROTO_UDP && e.Original.Destination.Port() == overlayip.ResolverPort {
			return conntrack.Delete
		}
		return conntrack.Keep
	})
	return r, err
}

// A listener is a socket of the relay. Its port is not 53, which the container may use itself.
type listener struct {
	protocol uint8
	addr     netip.AddrPort
}

// listen opens and serves the sockets, in the namespace of the calling thread.
func (r *relay) listen() (list []listener, err error) {
	for _, loopback := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		addr := netip.AddrPortFrom(loopback, 0)
		udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
		if loopback.Is6() && (errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EAFNOSUPPORT)) {
			break // IPv6 is disabled
		} else if err != nil {
			return nil, err
		}
		r.closeWith(udp)
		tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
		if err != nil {
			return nil, err
		}
		r.closeWith(tcp)
		r.running.Go(func() { r.serveUDP(udp) })
		r.running.Go(func() { r.serveTCP(tcp) })
		list = append(list, listener{unix.IPPROTO_UDP, udp.LocalAddr().(*net.UDPAddr).AddrPort()}, listener{unix.IPPROTO_TCP, tcp.Addr().(*net.TCPAddr).AddrPort()})
	}
	return list, nil
}

// intercept redirects the queries that would leave the namespace. The chain runs before the chain that sends
// queries to an exit gateway, which then applies to the relay's own queries.
func intercept(ns *namespace.Handle, listeners []listener) (release func(), err error) {
	const chain, loopbackIndex = "output", 1
	number := func(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
	return nft.Own(nftables.TableFamilyINet, "overweave-dns", ns.Fd(), func(b *nft.Batch) {
		b.BaseChain(chain, nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-2)
		b.Rule(chain, nft.Mark.Is(number(relayMark)...), nft.Return())
		b.Rule(chain, nft.Meta(expr.MetaKeyOIF, 4).Is(number(loopbackIndex)...), nft.Return())
		for _, l := range listeners {
			b.Rule(chain, nft.IPOf(l.addr.Addr()).Only(), nft.Protocol.Is(l.protocol), nft.DestinationPort.Is16(overlayip.ResolverPort), nft.Expr{
				&expr.Immediate{Register: unix.NFT_REG_1, Data: binary.BigEndian.AppendUint16(nil, l.addr.Port())},
				&expr.Redir{RegisterProtoMin: unix.NFT_REG_1},
			})
		}
	})
}

func dialIn(ns *namespace.Handle) func(context.Context, string, netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		failed := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, relayMark) })
		return errors.Join(failed, err)
	}}
	return func(ctx context.Context, network string, server netip.AddrPort) (conn net.Conn, err error) {
		err = ns.Do(func() (err error) {
			conn, err = dialer.DialContext(ctx, network, server.String()) // an IP address is dialed in this goroutine
			return err
		})
		return conn, err
	}
}

// routeQueries lets a container without a default route send DNS queries to any address. The kernel would
// otherwise refuse a query for a server in resolv.conf before the relay can intercept it. The route has no
// gateway, so it leads nowhere, and it disappears with the interface.
func routeQueries(ref namespace.Ref, iface string) error {
	ns, err := ref.Open()
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(func() error {
		link, err := netlink.LinkByName(iface)
		if err != nil {
			return fmt.Errorf("route DNS queries via %s: %w", iface, err)
		}
		for _, unspecified := range []net.IP{net.IPv4zero.To4(), net.IPv6zero} {
			index := link.Attrs().Index
			route := &netlink.Route{LinkIndex: index, Priority: index, Table: queryTable, Dst: &net.IPNet{IP: unspecified, Mask: make(net.IPMask, len(unspecified))}}
			rule := netlink.NewRule()
			rule.Priority, rule.Table, rule.Family = queryPriority, queryTable, netlink.FAMILY_V4
			rule.Dport = netlink.NewRulePortRange(overlayip.ResolverPort, overlayip.ResolverPort)
			rule.Mask = new(uint32(relayMark)) // the relay's own queries fail at once
			if len(unspecified) == net.IPv6len {
				rule.Family = netlink.FAMILY_V6
			}
			if err = netlink.RouteReplace(route); err == nil {
				err = netlink.RuleAdd(rule)
			}
			if err != nil && !errors.Is(err, unix.EEXIST) && rule.Family == netlink.FAMILY_V4 { // IPv6 may be disabled
				return fmt.Errorf("route DNS queries via %s: %w", iface, err)
			}
		}
		return nil
	})
}
