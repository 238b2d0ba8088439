// Package meshtest simulates a network in memory, for testing programs that use package mesh.
//
// Routers on a simulated network need no sockets and can run under [testing/synctest], where minutes
// in the life of a large mesh pass in moments. Give each router a [Host] as its network:
//
//	network := meshtest.NewNetwork(time.Millisecond)
//	addr := netip.MustParseAddr("10.0.0.2")
//	r, err := mesh.New(mesh.Config{
//		Name:    peer.Random(),
//		Network: network.Host(addr),
//		Listen:  netip.AddrPortFrom(addr, mesh.DefaultPort),
//		Targets: []string{"10.0.0.1"},
//	})
//
// Then inject faults with [Network.Cut], [Network.Reset] and [Network.SetLoss].
package meshtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// A Network connects simulated hosts. It is safe for concurrent use.
type Network struct {
	mu        sync.Mutex
	listeners map[netip.AddrPort]*listener
	conns     map[*conn]int // dialled ends, and how many ends are open
	cut       map[[2]netip.Addr]bool
	names     map[string][]netip.Addr
	port      uint16
	delay     time.Duration
	loss      atomic.Pointer[loss]
}

// NewNetwork returns a network in which all hosts can reach each other, with the given one-way
// delay.
func NewNetwork(delay time.Duration) *Network {
	return &Network{
		listeners: map[netip.AddrPort]*listener{}, conns: map[*conn]int{}, cut: map[[2]netip.Addr]bool{},
		names: map[string][]netip.Addr{}, port: 32768, delay: delay,
	}
}

// SetName makes a host name resolve to the given addresses. A name of the form
// "_service._tcp.domain:port" sets the hosts that an SRV name lists with that port.
func (n *Network) SetName(name string, addrs ...netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = addrs
}

func pair(a, b netip.Addr) [2]netip.Addr {
	if b.Less(a) {
		a, b = b, a
	}
	return [2]netip.Addr{a, b}
}

// Cut blocks all traffic between two addresses. Existing connections stall without an error, and
// attempts to connect time out.
func (n *Network) Cut(a, b netip.Addr) { n.setCut(a, b, true) }

// Heal undoes [Network.Cut]. Data that was held back is delivered.
func (n *Network) Heal(a, b netip.Addr) { n.setCut(a, b, false) }

func (n *Network) setCut(a, b netip.Addr, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cut {
		n.cut[pair(a, b)] = true
	} else {
		delete(n.cut, pair(a, b))
	}
	for c := range n.conns {
		if pair(c.local.Addr(), c.remote.Addr()) == pair(a, b) {
			c.in.setCut(cut)
			c.out.setCut(cut)
		}
	}
}

// Reset aborts all connections between two addresses, as a TCP reset would.
func (n *Network) Reset(a, b netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if pair(c.local.Addr(), c.remote.Addr()) == pair(a, b) {
			c.in.fail(syscall.ECONNRESET)
			c.out.fail(syscall.ECONNRESET)
		}
	}
}

// Host returns the host with the given address.
func (n *Network) Host(addr netip.Addr) *Host { return &Host{net: n, addr: addr} }

// A Host is one address on a [Network]. It implements the Network interface of package mesh.
type Host struct {
	net  *Network
	addr netip.Addr
}

// InMemory implements mesh.InMemoryNetwork, so that mesh.New requires no password.
func (*Host) InMemory() {}

// Listen opens a listener on the host's address. It uses only the port of at, and port 0 means
// 6783.
func (h *Host) Listen(_ context.Context, at netip.AddrPort) (net.Listener, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	addr := netip.AddrPortFrom(h.addr, cmp.Or(at.Port(), 6783))
	if n.listeners[addr] != nil {
		return nil, fmt.Errorf("listen %s: %w", addr, syscall.EADDRINUSE)
	}
	l := &listener{net: n, addr: addr, backlog: make(chan *conn, 128), closed: make(chan struct{})}
	n.listeners[addr] = l
	return l, nil
}

// Resolve returns the addresses that were registered with [Network.SetName].
func (h *Host) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if addrs := h.net.names[host]; len(addrs) > 0 {
		return slices.Clone(addrs), nil
	}
	return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

// LookupSRV is like [net.Resolver.LookupSRV]. It returns a record for each port that was registered
// with [Network.SetName], in ascending order. [Host.Resolve] accepts the records' targets.
func (h *Host) LookupSRV(_ context.Context, service, proto, name string) (string, []*net.SRV, error) {
	if service != "" || proto != "" {
		name = "_" + service + "._" + proto + "." + name
	}

	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	var records []*net.SRV
	for target, addrs := range h.net.names {
		text, listed := strings.CutPrefix(target, name+":")
		if port, err := strconv.ParseUint(text, 10, 16); listed && err == nil && len(addrs) > 0 {
			records = append(records, &net.SRV{Target: target, Port: uint16(port)})
		}
	}
	if len(records) == 0 {
		return "", nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}

	slices.SortFunc(records, func(a, b *net.SRV) int { return cmp.Compare(a.Port, b.Port) })
	return name, records, nil
}

// Dial connects from the host's address to a listener. If the path is cut, it fails after ten
// seconds or when ctx is done.
func (h *Host) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	n := h.net
	if late, arrives := n.loss.Load().resend(firstSyn); late > 0 {
		if err := backoff.Sleep(ctx, min(late, dialLimit)); err != nil || !arrives || late > dialLimit {
			return nil, fmt.Errorf("dial %s: %w", to, cmp.Or[error](err, syscall.ETIMEDOUT))
		}
	}
	n.mu.Lock()
	l, cut := n.listeners[to], n.cut[pair(h.addr, to.Addr())]
	if l == nil || cut {
		n.mu.Unlock()
		if !cut {
			return nil, fmt.Errorf("dial %s: %w", to, syscall.ECONNREFUSED)
		}
		return nil, fmt.Errorf("dial %s: %w", to, cmp.Or[error](backoff.Sleep(ctx, dialLimit), syscall.ETIMEDOUT))
	}
	n.port++
	if n.port < 32768 {
		n.port = 32768
	}
	local := netip.AddrPortFrom(h.addr, n.port)
	there, back := newPipe(n), newPipe(n)
	near := &conn{net: n, local: local, remote: to, in: back, out: there}
	far := &conn{net: n, local: to, remote: local, in: there, out: back}
	n.conns[near] = 2
	near.dialled, far.dialled = near, near
	n.mu.Unlock()
	select {
	case l.backlog <- far:
		return near, nil
	case <-l.closed:
	case <-ctx.Done():
	}
	_ = near.Close()
	_ = far.Close()
	return nil, fmt.Errorf("dial %s: %w", to, syscall.ECONNREFUSED)
}

type listener struct {
	net     *Network
	addr    netip.AddrPort
	backlog chan *conn
	once    sync.Once
	closed  chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *listener) Close() error {
	l.once.Do(func() {
		l.net.mu.Lock()
		delete(l.net.listeners, l.addr)
		l.net.mu.Unlock()
		close(l.closed)
		for {
			select {
			case c := <-l.backlog:
				_ = c.Close()
			default:
				return
			}
		}
	})
	return nil
}

// conn is one end of a connection.
type conn struct {
	net           *Network
	local, remote netip.AddrPort
	in, out       *pipe
	dialled       *conn // the dialled end, as the network knows the connection
	closing       sync.Once
}

func (c *conn) Read(b []byte) (int, error) { return c.in.read(b) }
func (c *conn) LocalAddr() net.Addr        { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr       { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.out.write(b)
	if errors.Is(err, syscall.ETIMEDOUT) {
		c.in.fail(syscall.ETIMEDOUT)
	}
	return n, err
}

// Close ends the connection: the other end reads the written data, and then io.EOF; its writes fail.
func (c *conn) Close() error {
	c.closing.Do(func() {
		c.net.mu.Lock()
		defer c.net.mu.Unlock()
		c.net.conns[c.dialled]--
		if c.net.conns[c.dialled] == 0 {
			delete(c.net.conns, c.dialled)
		}
	})
	c.out.finish()
	c.in.fail(net.ErrClosed)
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readBy, t)
	c.out.setDeadline(&c.out.writeBy, t)
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readBy, t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.setDeadline(&c.out.writeBy, t)
	return nil
}
