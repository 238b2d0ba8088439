package podmandns

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
)

// relayMark exempts the relay's own packets from interception. The kernel clears the mark when a
// packet leaves the namespace.
const relayMark = 0x35

// openRelay starts a relay in a namespace. Its nftables table disappears when the relay is closed or the
// process exits, and the rules of setFallback then apply.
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
	const chain = "output"
	return nft.Own(nftables.TableFamilyINet, "overweave-dns", ns.Fd(), func(b *nft.Batch) {
		b.BaseChain(chain, nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-2)
		exempt(b, chain)
		for _, l := range listeners {
			b.Rule(chain, nft.IPOf(l.addr.Addr()).Only(), nft.Protocol.Is(l.protocol), nft.DestinationPort.Is16(overlayip.ResolverPort), redirect(l.addr.Port()))
		}
	})
}

// exempt makes a chain skip the relay's own queries, and the queries that stay within the namespace.
func exempt(b *nft.Batch, chain string) {
	const loopbackIndex = 1
	b.Rule(chain, nft.Mark.Is(binary.NativeEndian.AppendUint32(nil, relayMark)...), nft.Return())
	b.Rule(chain, leavesVia(loopbackIndex), nft.Return())
}

// redirect sends a packet to a port of the loopback address.
func redirect(port uint16) nft.Expr {
	return nft.Expr{
		&expr.Immediate{Register: unix.NFT_REG_1, Data: binary.BigEndian.AppendUint16(nil, port)},
		&expr.Redir{RegisterProtoMin: unix.NFT_REG_1},
	}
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
