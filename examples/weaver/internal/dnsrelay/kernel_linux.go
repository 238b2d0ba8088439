package dnsrelay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// container implements kernel.
type container struct {
	ns     *namespace.Handle
	server netip.Addr        // see Config.Server
	finder *conntrack.Finder // nil if server is valid
}

// enter opens the namespace of a relay, and its sockets.
func enter(c Config) (kernel, *sockets, error) {
	ns, err := c.NetNS.Open()
	if err != nil {
		return nil, nil, err
	}
	k := &container{ns: ns, server: c.Server}
	if !c.Server.IsValid() {
		if k.finder, err = conntrack.OpenFinder(ns.Fd()); err != nil {
			k.close()
			return nil, nil, err
		}
	}
	config := &net.ListenConfig{Control: setOption(unix.SOL_IP, unix.IP_FREEBIND, 1)} // the loopback device may still be down
	var s *sockets
	err = ns.Do(func() (err error) {
		s, err = handover.Open(c.Files, entryName(c.NetNS),
			func(files []*os.File) (*sockets, error) { return resume(config, files) },
			func() (*sockets, error) { return listen(config, !c.Server.IsValid()) })
		return err
	})
	if err != nil {
		k.close()
		return nil, nil, err
	}
	return k, s, nil
}

func setOption(level, option, value int) func(string, string, syscall.RawConn) error {
	return func(_, _ string, c syscall.RawConn) (err error) {
		failed := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, option, value) })
		return errors.Join(failed, err)
	}
}

func (k *container) dial(ctx context.Context, network string, server netip.AddrPort) (conn net.Conn, err error) {
	dialer := net.Dialer{Control: setOption(unix.SOL_SOCKET, unix.SO_MARK, Mark)}
	err = k.ns.Do(func() (err error) {
		conn, err = dialer.DialContext(ctx, network, server.String()) // an IP address is dialed in this goroutine
		return err
	})
	return conn, err
}

func (k *container) original(protocol uint8, local, client netip.AddrPort) (netip.Addr, error) {
	if k.server.IsValid() {
		return k.server, nil
	}
	t, err := k.finder.Original(conntrack.Tuple{Protocol: protocol, Source: local, Destination: client})
	if err == nil && t.Destination.Port() != overlayip.ResolverPort {
		err = errors.New("the client has connected to the relay's own port")
	}
	return t.Destination.Addr(), err
}

func (k *container) subnets() (list []netip.Prefix) {
	var addrs []net.Addr
	_ = k.ns.Do(func() (err error) { // after an error, all addresses count as outside
		addrs, err = net.InterfaceAddrs()
		return err
	})
	for _, addr := range addrs {
		if subnet, err := netip.ParsePrefix(addr.String()); err == nil && !subnet.Addr().IsLoopback() {
			list = append(list, subnet)
		}
	}
	return list
}

func (k *container) close() {
	if k.finder != nil {
		_ = k.finder.Close()
	}
	_ = k.ns.Close()
}
