package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/overweave/overweave/mesh/internal/block"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Listen accepts the streams that peers open to the named service with [Router.Dial]. The name must
// be 1 to 255 bytes long and must not contain NUL. If the service already has a listener, the error
// wraps [syscall.EADDRINUSE].
//
// Listen may be called before or during [Router.Run]. The listener is closed when the router stops. Like
// a [net.TCPListener], it has a SetDeadline method.
func (r *Router) Listen(service string) (net.Listener, error) {
	var l net.Listener
	err := checkService(service)
	if err == nil {
		l, err = r.streams.Listen(service)
	}
	if err != nil {
		return nil, streamError("listen", StreamAddr{r.cfg.Name, service}, err)
	}
	return l, nil
}

// Dial opens a stream to a service of a peer, which may be this peer. ctx limits only the dialing.
//
// A stream is reliable, ordered and flow-controlled, and it survives a change of route. Its addresses
// are of type [StreamAddr]. Like a [net.TCPConn], it supports deadlines and has a CloseWrite method.
// Write and Close do not wait for delivery, so keep the router running until the other end has
// confirmed receipt. Read returns [io.EOF] only after all data has arrived; if the stream was cut
// short, it returns a different error. Unlike TCP, closing a stream with unread data does not discard
// the data that was written.
//
// Errors of Dial and of the stream are of type [*net.OpError], and wrap:
//
//   - [gossip.ErrUnreachable] and [syscall.EHOSTUNREACH] if there is no route
//   - [gossip.ErrUnreachable] and [syscall.ETIMEDOUT] if the peer has been silent for 30 seconds
//   - [syscall.ECONNREFUSED] if the peer does not listen for the service
//   - [gossip.ErrOverloaded] and [syscall.ECONNREFUSED] if Dial has given up waiting for a full service
//   - [errors.ErrUnsupported] if the peer runs Weave Net or has set NoDeltas; unless the peer
//     is a neighbour, this takes three seconds, and a frozen peer behind a Weave Net relay looks the same
//   - [syscall.ECONNRESET] if the peer has restarted, or has closed the stream that is being written to;
//     the error of Write also wraps [syscall.EPIPE]
//   - [ErrClosed] and [net.ErrClosed] if this router has stopped
//
// A service accepts 256 streams from each peer, and 4,096 in total, including the streams that wait for
// Accept. Up to 10,000 further dials wait for room until ctx is done. If ctx has no deadline, a dial also
// gives up once the service has accepted no stream from this peer for 30 seconds.
//
// Relays may run any version. They can read the data, because the mesh encrypts each hop separately; use
// TLS if that matters.
func (r *Router) Dial(ctx context.Context, to peer.Name, service string) (net.Conn, error) {
	var c net.Conn
	err := checkService(service)
	if err == nil {
		c, err = r.streams.DialWait(ctx, to, service)
	}
	if err != nil {
		return nil, streamError("dial", StreamAddr{to, service}, err)
	}
	return c, nil
}

// DialContext is [Router.Dial] with the signature of [net.Dialer.DialContext], for libraries that accept a
// dial function:
//
//	client := &http.Client{Transport: &http.Transport{DialContext: router.DialContext}}
//	addr := mesh.StreamAddr{Peer: server, Service: "web"}
//	response, err := client.Get("http://" + addr.Host() + "/")
//
// The network must be "mesh", "tcp", "tcp4" or "tcp6", which all mean the same. The address is a result of
// [StreamAddr.String], or a result of [StreamAddr.Host] with an optional port, which is ignored. For any
// other address the error wraps a [*net.AddrError]; DialContext never connects outside the mesh.
func (r *Router) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if !slices.Contains([]string{"mesh", "tcp", "tcp4", "tcp6"}, network) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: net.UnknownNetworkError(network)}
	}

	addr, err := parseStreamAddr(address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: addr.Network(), Err: err}
	}
	return r.Dial(ctx, addr.Peer, addr.Service)
}

func checkService(name string) error {
	if name == "" || len(name) > wire.MaxChannelName || strings.Contains(name, "\x00") {
		return &net.AddrError{Err: fmt.Sprintf("invalid service name: want 1 to %d bytes without NUL", wire.MaxChannelName)}
	}
	return nil
}

func streamError(op string, addr StreamAddr, err error) error {
	return &net.OpError{Op: op, Net: addr.Network(), Addr: addr, Err: err}
}

func newStreamMux(c *core) *stream.Mux {
	return stream.New(stream.Config{
		Self:     c.cfg.Name,
		Lookup:   c.streamPeer,
		OldRelay: c.mayUseOldRelay,
		Addr:     func(p peer.Name, service string) net.Addr { return StreamAddr{p, service} },
		Send: func(to peer.Name, frame []byte) {
			if n := c.sendingTo(to); n != nil {
				n.sendFrame(c.cfg.Name, to, frame)
			}
		},
	})
}

// sendFrame queues a copy of a stream frame, or drops it if the queue is full.
func (n *neighbour) sendFrame(src, dst peer.Name, frame []byte) {
	buf := block.Get(wire.MessageSize(stream.Channel, frame))
	n.Out.SendBulk(wire.AppendMessage(buf, wire.TagUnicast, stream.Channel, src, dst, frame))
}

// mayUseOldRelay reports whether frames to a peer may pass a relay without streams. Each relay chooses the
// next hop by itself, so any peer of the mesh may be on the route.
func (c *core) mayUseOldRelay(to peer.Name) bool {
	v := c.view.Load()
	if n := v.nextHop(to); n == nil || n.name() == to {
		return false
	}
	return slices.ContainsFunc(v.graph.Entries(), func(e *topology.Entry) bool { return e.Details == "" })
}

// streamPeer describes a peer to the stream multiplexer.
func (c *core) streamPeer(name peer.Name) (info stream.PeerInfo) {
	v := c.view.Load()
	// A peer that does not know about a revocation may still relay the revoked peer's messages.
	if e := v.graph.Entry(name); e != nil && !c.keys.policy.Load().RevokedNames[name] {
		info.Member, info.UID = true, e.UID
		if e.Details != "" { // only Weave Net lacks details and streams
			info.Support = stream.Supported
		}
	}
	switch n := v.neighbours[name]; {
	case c.cfg.NoDeltas:
		info.Support = stream.Unsupported
	case n == nil || n.Session.Version == 1: // the handshake of version 1 cannot announce extensions
	case n.Session.Remote.Delta:
		info.Support = stream.Supported
	default:
		info.Support = stream.Unsupported
	}
	return info
}

// runStreams passes topology changes on to the streams, and ends them when the router stops. The result
// waits for that.
func (c *core) runStreams(ctx context.Context) (wait func()) {
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	c.startSessions(ctx, &wg)
	wg.Go(func() {
		defer c.streams.Close(ErrClosed)
		defer cancel()
		for before := c.view.Load().graph; ; {
			changed := c.changed.Next()
			if ctx.Err() != nil || c.hasStopped() { // routes that vanish at shutdown are not the cause
				return
			}
			c.streams.PeersChanged()
			graph := c.view.Load().graph
			if !graph.SameDetours(before) {
				c.streams.Rerouted()
			}
			before = graph
			select {
			case <-changed:
			case <-c.stopped:
			case <-ctx.Done():
			}
		}
	})
	return wg.Wait
}

// sessionService is the service whose streams control the sessions of the data plane.
const sessionService = "overweave-session"

// noSessions is the error for a peer that does not support sessions.
type noSessions struct{}

func (noSessions) Error() string { return "the peer runs a version without direct paths" }
func (noSessions) Unwrap() error { return errors.ErrUnsupported }

// startSessions runs the sessions of the switch until ctx is done and the streams have been closed.
func (c *core) startSessions(ctx context.Context, wg *sync.WaitGroup) {
	if c.sw() == nil || c.cfg.NoDeltas {
		return
	}
	l, err := c.streams.Listen(sessionService)
	if err != nil {
		c.cfg.Log.Warn("direct paths and end-to-end encryption are off", "err", err)
		return
	}
	cfg := vswitch.SessionConfig{
		Gone:        c.presence.isGone,
		AllowDirect: !c.cfg.NoDiscovery,
		Encrypted:   func() bool { return len(c.keys.policy.Load().Passwords) > 0 },
		Responsive:  func(p peer.Name) bool { return c.streamPeer(p).Support == stream.Supported },
		Accept: func() (net.Conn, peer.Name, error) {
			conn, err := l.Accept()
			if err != nil {
				return nil, 0, err
			}
			return conn, conn.RemoteAddr().(StreamAddr).Peer, nil
		},
		Dial: func(ctx context.Context, to peer.Name) (net.Conn, error) {
			conn, err := c.streams.Dial(ctx, to, sessionService)
			if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, errors.ErrUnsupported) {
				err = noSessions{}
			}
			return conn, err
		},
		DisableKeepalive: func(conn net.Conn) { conn.(*stream.Conn).DisableKeepalive() },
	}
	wg.Go(func() { c.sw().RunSessions(ctx, cfg) })
}
