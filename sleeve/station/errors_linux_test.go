package station

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// A netAPI is one implementation of the calls of package net.
type netAPI struct {
	host         string // a local IP address; empty for the mesh, which has no IP
	dial         func(ctx context.Context, network, address string) (net.Conn, error)
	listen       func(network, address string) (net.Listener, error)
	listenPacket func(network, address string) (net.PacketConn, error)
	stop         func() // closes the owner of all sockets
}

func kernelSockets(*testing.T) *netAPI {
	var open []io.Closer
	dialer := net.Dialer{Resolver: &net.Resolver{PreferGo: true}} // rejects an invalid name without a query
	return &netAPI{
		host: "127.0.0.1", listenPacket: net.ListenPacket,
		dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			c, err := dialer.DialContext(ctx, network, address)
			if err == nil {
				open = append(open, c)
			}
			return c, err
		},
		listen: func(network, address string) (net.Listener, error) {
			l, err := net.Listen(network, address)
			if err == nil {
				open = append(open, l)
			}
			return l, err
		},
		stop: func() {
			for _, c := range open {
				_ = c.Close()
			}
		},
	}
}

func stationSockets(t *testing.T) *netAPI {
	n := found(t, Config{Password: testPassword, Hostname: "a"})
	return &netAPI{n.Addr().String(), n.DialContext, n.Listen, n.ListenPacket, func() { _ = n.Close() }}
}

func netstackSockets(t *testing.T) *netAPI {
	p, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix("10.1.0.1/16")}})
	require.NoError(t, err)
	return &netAPI{"10.1.0.1", p.DialContext, p.Listen, p.ListenPacket, func() { _ = p.Close() }}
}

// meshSockets uses the port of an address as the name of a service.
func meshSockets(t *testing.T) *netAPI {
	r, err := mesh.New(mesh.Config{Name: 1, Plaintext: true})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		_ = r.Run(ctx)
	}()
	service := func(address string) string {
		_, port, _ := net.SplitHostPort(address)
		return port
	}
	return &netAPI{
		dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			return r.Dial(ctx, 1, service(address))
		},
		listen: func(_, address string) (net.Listener, error) { return r.Listen(service(address)) },
		stop:   func() { cancel(); <-stopped },
	}
}

// A trial runs operations on one implementation, and records their errors.
type trial struct {
	*testing.T
	*netAPI
	seen []string
}

// see records everything about an error that programs test for.
func (t *trial) see(err error) {
	var facts []string
	if op, ok := err.(*net.OpError); ok {
		facts = append(facts, fmt.Sprint("OpError ", op.Op, ", timeout ", op.Timeout()))
	} else if err != nil && err != io.EOF {
		facts = append(facts, fmt.Sprintf("%T", err))
	}
	for _, target := range []error{
		io.EOF, net.ErrClosed, net.ErrWriteToConnected, os.ErrDeadlineExceeded, context.Canceled, context.DeadlineExceeded,
		syscall.ECONNREFUSED, syscall.EADDRINUSE, syscall.EADDRNOTAVAIL, syscall.EMSGSIZE, syscall.EINVAL, syscall.EDESTADDRREQ,
	} {
		if errors.Is(err, target) {
			facts = append(facts, target.Error())
		}
	}
	if op, ok := err.(*net.OpError); ok && op.Op == "write" && (errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)) {
		facts = append(facts, "EPIPE or ECONNRESET") // the kernel's choice depends on timing
	} else if errors.Is(err, syscall.ECONNRESET) {
		facts = append(facts, "ECONNRESET")
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		facts = append(facts, fmt.Sprint("DNSError, not found ", dns.IsNotFound))
	}
	if _, ok := errors.AsType[*net.AddrError](err); ok {
		facts = append(facts, "AddrError")
	}
	if _, ok := errors.AsType[net.UnknownNetworkError](err); ok {
		facts = append(facts, "UnknownNetworkError")
	}
	t.seen = append(t.seen, strings.Join(facts, "; "))
}

// result is see for calls with two results.
func (t *trial) result(_ any, err error) { t.see(err) }

func (t *trial) listener() net.Listener {
	l, err := t.listen("tcp", t.host+":0")
	require.NoError(t, err)
	return l
}

func (t *trial) connect(network string, to net.Addr) net.Conn {
	c, err := t.dial(t.Context(), network, to.String())
	require.NoError(t, err)
	require.NoError(t, c.SetDeadline(time.Now().Add(patience)))
	return c
}

func (t *trial) pair() (dialed, accepted net.Conn, l net.Listener) {
	l = t.listener()
	dialed = t.connect("tcp", l.Addr())
	accepted, err := l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _ = accepted.Close() })
	return dialed, accepted, l
}

func (t *trial) udp() net.PacketConn {
	c, err := t.listenPacket("udp", t.host+":0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// use calls every method of a connection that can fail.
func (t *trial) use(c net.Conn) {
	t.result(c.Read(make([]byte, 1)))
	t.result(c.Read(nil))
	t.result(c.Write([]byte("x")))
	t.result(c.Write(nil))
	t.see(closeWrite(c))
	t.see(c.SetDeadline(time.Time{}))
}

func closeWrite(c net.Conn) error { return c.(interface{ CloseWrite() error }).CloseWrite() }

// flood writes until that fails.
func flood(c net.Conn) (err error) {
	for buf := make([]byte, 64<<10); err == nil; {
		_, err = c.Write(buf)
	}
	return err
}

// soon calls f after the test has had time to block. If it has not, the result is the same.
func soon(f func()) { time.AfterFunc(10*time.Millisecond, f) }

// What a case needs of an implementation.
const (
	anySockets = iota
	needsIP
	needsNames
)

var errorCases = []struct {
	name  string
	needs int
	run   func(t *trial)
}{
	{"closed connection", anySockets, func(t *trial) {
		c, _, _ := t.pair()
		t.see(c.Close())
		t.use(c)
		t.see(c.Close())
	}},
	{"expired deadline", anySockets, func(t *trial) {
		c, other, _ := t.pair()
		t.result(other.Write([]byte("x")))
		t.see(c.SetDeadline(time.Unix(1, 0)))
		t.use(c)
		t.result(c.Read(make([]byte, 1)))
	}},
	{"deadline while blocked", anySockets, func(t *trial) {
		c, _, _ := t.pair()
		t.see(c.SetDeadline(time.Now().Add(10 * time.Millisecond)))
		t.result(c.Read(make([]byte, 1)))
		t.see(c.SetDeadline(time.Now().Add(10 * time.Millisecond)))
		t.see(flood(c))
	}},
	{"close while reading", anySockets, func(t *trial) {
		c, _, _ := t.pair()
		soon(func() { _ = c.Close() })
		t.result(c.Read(make([]byte, 1)))
	}},
	{"close while writing", anySockets, func(t *trial) {
		c, _, _ := t.pair()
		soon(func() { _ = c.Close() })
		t.see(flood(c))
	}},
	{"half close", anySockets, func(t *trial) {
		c, other, _ := t.pair()
		t.see(closeWrite(c))
		t.see(closeWrite(c))
		t.result(c.Write([]byte("x")))
		t.result(other.Read(make([]byte, 1)))
		t.result(other.Write([]byte("x")))
		t.result(c.Read(make([]byte, 1)))
	}},
	{"remote close", anySockets, func(t *trial) {
		c, other, _ := t.pair()
		t.see(other.Close())
		t.result(c.Read(make([]byte, 1)))
		t.result(c.Read(make([]byte, 1)))
		t.see(flood(c))
		t.see(flood(c))
		t.see(c.Close())
	}},
	{"never accepted", anySockets, func(t *trial) {
		l := t.listener()
		c := t.connect("tcp", l.Addr())
		t.result(c.Write([]byte("x")))
		t.see(l.Close())
		t.result(c.Read(make([]byte, 1)))
		t.see(flood(c))
	}},
	{"closed listener", anySockets, func(t *trial) {
		l := t.listener()
		closed := make(chan struct{})
		soon(func() { _ = l.Close(); close(closed) })
		t.result(l.Accept())
		<-closed // Accept can return while the kernel's socket still listens
		t.result(l.Accept())
		t.see(l.Close())
		t.result(t.dial(t.Context(), "tcp", l.Addr().String()))
	}},
	{"accept deadline", anySockets, func(t *trial) {
		l := t.listener()
		t.see(l.(interface{ SetDeadline(time.Time) error }).SetDeadline(time.Now().Add(10 * time.Millisecond)))
		t.result(l.Accept())
	}},
	{"address in use", anySockets, func(t *trial) {
		c, accepted, l := t.pair()
		t.result(t.listen("tcp", l.Addr().String()))
		t.see(errors.Join(accepted.Close(), l.Close()))
		t.result(c.Read(make([]byte, 1)))
		t.see(c.Close())
		t.result(t.listen("tcp", l.Addr().String())) // despite TIME-WAIT
	}},
	{"wildcard and specific address", needsIP, func(t *trial) {
		l := t.listener()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		t.result(t.listen("tcp", ":"+port))
		t.result(t.listen("tcp4", ":"+port))
		l, err := t.listen("tcp", ":0")
		require.NoError(t, err)
		_, port, _ = net.SplitHostPort(l.Addr().String())
		t.result(t.listen("tcp", t.host+":"+port))
		t.see(l.Close())
		t.result(t.listen("tcp", t.host+":"+port))
	}},
	{"done context", anySockets, func(t *trial) {
		l := t.listener()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		t.result(t.dial(ctx, "tcp", l.Addr().String()))
		t.result(t.dial(ctx, "udp", l.Addr().String()))
		ctx, cancel = context.WithDeadline(t.Context(), time.Unix(1, 0))
		defer cancel()
		t.result(t.dial(ctx, "tcp", l.Addr().String()))
	}},
	{"closed owner", anySockets, func(t *trial) {
		c, _, l := t.pair()
		stopped := make(chan struct{})
		soon(func() { t.stop(); close(stopped) })
		t.result(l.Accept())
		<-stopped
		t.result(c.Read(make([]byte, 1)))
		t.result(c.Write([]byte("x")))
		t.see(closeWrite(c))
	}},
	{"missing port", anySockets, func(t *trial) {
		t.result(t.dial(t.Context(), "tcp", t.host))
		t.result(t.listen("tcp", "80"))
	}},
	{"invalid addresses", needsIP, func(t *trial) {
		t.result(t.dial(t.Context(), "tcp", t.host+":65536"))
		t.result(t.dial(t.Context(), "tcp", t.host+":no-such-service"))
		t.result(t.dial(t.Context(), "tcp6", t.host+":80"))
		t.result(t.dial(t.Context(), "sctp", t.host+":80"))
		t.result(t.listen("udp", t.host+":0"))
		t.result(t.listenPacket("tcp", t.host+":0"))
	}},
	{"names", needsNames, func(t *trial) {
		t.result(t.dial(t.Context(), "tcp", "no..such:80"))
		l := t.listener()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		t.result(t.dial(t.Context(), "tcp", "0.0.0.0:"+port))
		t.see(l.Close())
		t.result(t.dial(t.Context(), "tcp4", "localhost:"+port))
	}},
	{"datagrams", needsIP, func(t *trial) {
		c := t.udp()
		t.result(t.listenPacket("udp", c.LocalAddr().String()))
		t.result(c.WriteTo(make([]byte, 70_000), c.LocalAddr()))
		t.result(c.WriteTo(nil, &net.TCPAddr{}))
		t.result(c.(net.Conn).Write([]byte("x")))
		t.see(c.SetDeadline(time.Unix(1, 0)))
		t.result(c.(net.Conn).Read(make([]byte, 1)))
		t.result(c.WriteTo(nil, c.LocalAddr()))
		connected := t.connect("udp", c.LocalAddr())
		t.result(connected.(net.PacketConn).WriteTo(nil, c.LocalAddr()))
		t.see(c.Close())
		t.result(c.(net.Conn).Read(make([]byte, 1)))
		t.result(c.WriteTo(nil, c.LocalAddr()))
		t.see(c.Close())
		t.result(connected.Write([]byte("x")))
		t.result(connected.Read(make([]byte, 1)))
	}},
}

// TestErrorsMatchNet runs the same operations on the kernel's sockets and on ours, and compares the errors.
func TestErrorsMatchNet(t *testing.T) {
	for name, open := range map[string]func(*testing.T) *netAPI{"station": stationSockets, "netstack": netstackSockets, "mesh": meshSockets} {
		for _, c := range errorCases {
			if c.needs >= needsIP && name == "mesh" || c.needs == needsNames && name == "netstack" {
				continue
			}
			t.Run(name+"/"+c.name, func(t *testing.T) {
				want, got := &trial{T: t, netAPI: kernelSockets(t)}, &trial{T: t, netAPI: open(t)}
				defer want.stop()
				defer got.stop()
				c.run(want)
				c.run(got)
				require.Equal(t, want.seen, got.seen)
			})
		}
	}
}
