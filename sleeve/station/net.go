package station

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/sleeve/port/netstack"
)

// Dial is like [net.Dial], but connects to a host in the overlay network by name or IP address. It
// also reaches the subnets in [Node.Routes]. Any other address is unreachable.
func (n *Node) Dial(network, address string) (net.Conn, error) {
	return n.DialContext(context.Background(), network, address)
}

// DialContext is like [Node.Dial]. The context applies only until the connection is established. If
// the name has several addresses, they are tried in turn, and share the time until the context's deadline.
func (n *Node) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	list, err := n.resolve(ctx, network, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	var first error
	for i, a := range list {
		if err := cmp.Or(n.checkBackends(a), n.checkRoute(a)); err != nil {
			first = cmp.Or[error](first, &net.OpError{Op: "dial", Net: network, Err: err})
			continue
		}
		c, err := n.dialOne(ctx, network, a, len(list)-i)
		if err == nil || ctx.Err() != nil {
			return c, err
		}
		first = cmp.Or(first, err) // as in package net
	}
	return nil, first
}

// minDialTime is the least time that one of several addresses gets, as in package net.
const minDialTime = 2 * time.Second

// dialOne dials the first of the remaining addresses of a name. It uses only its share of the time, so
// that a host that does not respond leaves time for the other hosts.
func (n *Node) dialOne(ctx context.Context, network, address string, remaining int) (net.Conn, error) {
	if deadline, ok := ctx.Deadline(); ok && remaining > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(time.Until(deadline)/time.Duration(remaining), minDialTime))
		defer cancel()
	}
	return n.port.DialContext(ctx, network, address)
}

// Listen is like [net.Listen], but accepts TCP connections from the overlay network. The address is
// usually just a port, such as ":80".
func (n *Node) Listen(network, address string) (net.Listener, error) {
	address, err := n.listenAddress(network, address)
	if err != nil {
		return nil, err
	}
	return n.port.Listen(network, address)
}

// ListenPacket is like [net.ListenPacket], but opens a UDP socket in the overlay network.
func (n *Node) ListenPacket(network, address string) (net.PacketConn, error) {
	address, err := n.listenAddress(network, address)
	if err != nil {
		return nil, err
	}
	return n.port.ListenPacket(network, address)
}

// listenAddress replaces a host name with its first IP address. It rejects "localhost", because a station
// has no loopback address, and its own address is open to the whole network.
func (n *Node) listenAddress(network, address string) (string, error) {
	host, _, _ := net.SplitHostPort(strings.TrimSpace(address))
	if _, err := netip.ParseAddr(host); err == nil || host == "" || host == "localhost" {
		return address, nil // the port checks it
	}
	list, err := n.resolve(context.Background(), network, address)
	if err != nil {
		return "", &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return list[0], nil
}

// JoinGroup joins a multicast group in the overlay network, such as "239.1.1.1:5000".
func (n *Node) JoinGroup(address string) (*netstack.Group, error) { return n.port.JoinGroup(address) }

// idleTime is how long an HTTP client keeps an idle connection, as in package http.
const idleTime = 90 * time.Second

// HTTPClient returns an HTTP client that connects through the overlay network. It cannot reach
// hosts outside that network and its routes.
func (n *Node) HTTPClient() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: n.DialContext, ForceAttemptHTTP2: true, IdleConnTimeout: idleTime}}
}
