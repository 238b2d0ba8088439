package station

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/overweave/overweave/sleeve/port/netstack"
)

// Dial is like [net.Dial], but connects to a host in the overlay network by name or IP address.
func (n *Node) Dial(network, address string) (net.Conn, error) {
	return n.DialContext(context.Background(), network, address)
}

// DialContext is like [Node.Dial]. The context applies only until the connection is established. If
// the name has several addresses, they are tried in turn.
func (n *Node) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	list, err := n.resolve(ctx, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	var c net.Conn
	for _, a := range list {
		if c, err = n.port.DialContext(ctx, network, a); err == nil || ctx.Err() != nil {
			break
		}
	}
	return c, err
}

// Listen is like [net.Listen], but accepts TCP connections from the overlay network. The address is
// usually just a port, such as ":80".
func (n *Node) Listen(network, address string) (net.Listener, error) {
	return n.port.Listen(network, address)
}

// ListenPacket is like [net.ListenPacket], but opens a UDP socket in the overlay network.
func (n *Node) ListenPacket(network, address string) (net.PacketConn, error) {
	return n.port.ListenPacket(network, address)
}

// JoinGroup joins a multicast group in the overlay network, such as "239.1.1.1:5000".
func (n *Node) JoinGroup(address string) (*netstack.Group, error) { return n.port.JoinGroup(address) }

// idleTime is how long an HTTP client keeps an idle connection, as in package http.
const idleTime = 90 * time.Second

// HTTPClient returns an HTTP client that connects through the overlay network. It cannot reach
// hosts outside that network.
func (n *Node) HTTPClient() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: n.DialContext, ForceAttemptHTTP2: true, IdleConnTimeout: idleTime}}
}
