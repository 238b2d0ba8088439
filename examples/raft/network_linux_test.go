package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
)

const (
	dnsName = "kv.test"
	port    = 16783
)

// A fault is a way to cut a link.
type fault string

const (
	silent fault = "silent" // data vanishes, and dials time out
	reset  fault = "reset"  // connections are reset, and dials are refused
)

// A link is a pair of hosts, in ascending order.
type link [2]netip.Addr

func linkOf(a, b netip.Addr) link {
	if b.Less(a) {
		return link{b, a}
	}
	return link{a, b}
}

// A network is a mesh.Network of TCP sockets on loopback addresses, whose links can be cut.
type network struct {
	mu     sync.Mutex
	hosts  map[int]netip.Addr // the records of dnsName, by replica
	conns  map[link][]*cuttableConn
	faults map[link]fault
}

func newNetwork() *network {
	return &network{hosts: map[int]netip.Addr{}, conns: map[link][]*cuttableConn{}, faults: map[link]fault{}}
}

// assign gives a replica a new address. The address is random, so that tests can run side by side.
func (n *network) assign(replica int) netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts[replica] = netip.AddrFrom4([4]byte{127, 128 + rand.N[byte](127), rand.N[byte](255), rand.N[byte](255)})
	return netip.AddrPortFrom(n.hosts[replica], port)
}

// cut permanently breaks the link between two replicas, and returns how many connections had used it.
func (n *network) cut(a, b int, f fault) int {
	n.mu.Lock()
	defer n.mu.Unlock()

	l := linkOf(n.hosts[a], n.hosts[b])
	n.faults[l] = f
	for _, c := range n.conns[l] {
		if f == silent {
			c.silent.Store(true)
			continue
		}
		_ = c.Conn.(*net.TCPConn).SetLinger(0)
		_ = c.Close()
	}
	return len(n.conns[l])
}

func (n *network) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if host != dnsName {
		return nil, fmt.Errorf("unknown host %q", host)
	}
	return slices.Collect(maps.Values(n.hosts)), nil
}

func (n *network) Listen(_ context.Context, addr netip.AddrPort) (net.Listener, error) {
	return net.Listen("tcp", addr.String())
}

func (n *network) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	l := linkOf(from, to.Addr())
	n.mu.Lock()
	if n.faults[l] == silent {
		n.mu.Unlock()
		<-ctx.Done()
		return nil, ctx.Err()
	}
	defer n.mu.Unlock()
	if n.faults[l] == reset {
		return nil, syscall.ECONNREFUSED
	}

	conn, err := new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPortFrom(from, 0), to)
	if err != nil {
		return nil, err
	}
	c := &cuttableConn{Conn: conn}
	n.conns[l] = append(n.conns[l], c)
	return c, nil
}

// A cuttableConn is the dialer's end of a connection. Once silent, it discards data in both directions.
type cuttableConn struct {
	net.Conn
	silent atomic.Bool
}

func (c *cuttableConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil || !c.silent.Load() {
			return n, err
		}
	}
}

func (c *cuttableConn) Write(p []byte) (int, error) {
	if c.silent.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
