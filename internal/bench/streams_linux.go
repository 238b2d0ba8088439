package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A streamPath leads from a dialling host to an address of a listening host.
type streamPath struct {
	from, to *lab.Host
	addr     netip.Addr
}

// runStreams measures one encrypted stream of package mesh next to TLS over TCP.
func runStreams(ctx context.Context, args []string, out io.Writer) (err error) {
	o := newOptions("streams", 5, 2)
	warmUp := o.Duration("warm-up", 2*time.Second, "how long a new connection sends before it is measured")
	rtt := o.Duration("rtt", 50*time.Millisecond, "round-trip time of the long path")
	mbits := o.Float64("mbits", 1000, "bandwidth of the long path, in Mbit/s")
	congestion := o.String("congestion", "cubic", "congestion control of TCP")
	if err := o.parse(args); err != nil {
		return err
	}
	if *rtt <= 0 || *mbits <= 0 {
		return errors.New("streams: want positive --rtt and --mbits")
	}
	if err := enterLab(); err != nil {
		return err
	}
	stop, err := stats.Profile(o.profileFile("streams"))
	if err != nil {
		return err
	}
	p := new(pair)
	p.add(stop)
	defer p.close(&err)
	if err := p.open(); err != nil {
		return err
	}
	addrs := [2]netip.Addr{netip.MustParseAddr("10.98.0.1"), netip.MustParseAddr("10.98.0.2")}
	var devices [2]*os.File
	for i, h := range p.hosts {
		if devices[i], err = openWAN(h, addrs[i], *congestion); err != nil {
			return err
		}
		p.add(devices[i].Close)
	}
	for i := range devices {
		go emulateWAN(devices[i], devices[1-i], *mbits*1e6, *rtt, *rtt)
	}

	near, far := streamPath{p.hosts[0], p.hosts[0], netip.MustParseAddr("127.0.0.1")}, streamPath{p.hosts[0], p.hosts[1], addrs[1]}
	long := fmt.Sprintf(" on a path with %v and %g Mbit/s", *rtt, *mbits)
	t := o.newTable([]figure{streamFigure},
		mode{name: "tls", about: "TLS on loopback"}, mode{name: "mesh", about: "mesh on loopback", reference: "tls"},
		mode{name: "tls-far", about: "TLS" + long}, mode{name: "mesh-far", about: "mesh" + long, reference: "tls-far"})
	err = t.fill(ctx, func(i int) ([]float64, error) {
		rate, err := streamRate(ctx, []streamOpener{near.openTLS, near.openMesh, far.openTLS, far.openMesh}[i], *warmUp, o.window())
		return []float64{rate}, err
	})
	if err != nil {
		return err
	}
	return o.report(out, t)
}

// A streamOpener returns a listener and a connection to it. Its goroutines belong to the group.
type streamOpener func(context.Context, *group) (net.Listener, net.Conn, error)

// streamRate returns the Gbit/s that a new connection delivers, with the buffer size of io.Copy.
func streamRate(ctx context.Context, open streamOpener, warmUp, window time.Duration) (_ float64, err error) {
	var g group
	defer g.close(&err)
	ctx, cancel := context.WithTimeout(ctx, warmUp+window+time.Minute)
	defer cancel()
	l, out, err := open(ctx, &g)
	if err != nil {
		return 0, err
	}
	defer l.Close()
	context.AfterFunc(ctx, func() { _ = out.Close() })
	go flood(out, 32<<10)
	in, err := l.Accept()
	if err != nil {
		return 0, err
	}
	defer in.Close()
	buf := make([]byte, 32<<10)
	read := func(d time.Duration) float64 {
		start, total := time.Now(), 0
		for n := 0; err == nil && (total == 0 || time.Since(start) < d); total += n {
			n, err = in.Read(buf)
		}
		return float64(total) * 8 / float64(time.Since(start))
	}
	read(warmUp)
	rate := read(window)
	return rate, err
}

func (p streamPath) openTLS(ctx context.Context, _ *group) (net.Listener, net.Conn, error) {
	l, err := p.to.Listen("tcp", netip.AddrPortFrom(p.addr, 0).String())
	if err != nil {
		return nil, nil, err
	}
	c, err := p.from.DialContext(ctx, "tcp", l.Addr().String())
	if err != nil {
		return nil, nil, errors.Join(err, l.Close())
	}
	l, c = secureWithTLS(l, c)
	return l, c, nil
}

// secureWithTLS wraps a listener and a connection to it.
func secureWithTLS(l net.Listener, c net.Conn) (net.Listener, net.Conn) {
	server := httptest.NewTLSServer(nil) // only for its certificate
	server.Close()
	return tls.NewListener(l, server.TLS), tls.Client(c, &tls.Config{InsecureSkipVerify: true})
}

func (p streamPath) openMesh(ctx context.Context, g *group) (net.Listener, net.Conn, error) {
	config := mesh.Config{Password: []byte(benchPassword)}
	routers, err := p.startRouters(ctx, g, [2]mesh.Config{config, config})
	if err != nil {
		return nil, nil, err
	}
	l, err := routers[1].Listen("bench")
	if err = errors.Join(err, routers[0].WaitPeers(ctx, 1)); err != nil {
		return nil, nil, err
	}
	c, err := routers[0].Dial(ctx, hostPeer(1), "bench")
	return l, c, err
}

// startRouters runs a router at each end of the path. It completes their configurations so that the first dials the second.
// There is a switch for each router, or none.
func (p streamPath) startRouters(ctx context.Context, g *group, c [2]mesh.Config, switches ...*vswitch.Switch) (routers [2]*mesh.Router, err error) {
	at := netip.AddrPortFrom(p.addr, mesh.DefaultPort).String()
	c[0].Network, c[0].Targets = hostDialer{host: p.from}, []string{at}
	if c[1].Listener, err = p.to.Listen("tcp", at); err != nil {
		return routers, err
	}
	for i := range c {
		c[i].Name, c[i].NoDiscovery = hostPeer(i), true
		routers[i], err = mesh.New(c[i])
		if err == nil && len(switches) > 0 {
			err = routers[i].SetDataPlane(bareplane.Of(switches[i]))
		}
		if err != nil {
			return routers, errors.Join(err, c[1].Listener.Close())
		}
		g.run(ctx, routers[i].Run)
	}
	return routers, nil
}

// hostDialer is the network of a router that only dials IP addresses.
type hostDialer struct {
	mesh.Network
	host *lab.Host
}

// Dial limits the segment size to 536 bytes, as the default network does.
func (d hostDialer) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (c net.Conn, err error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		_ = raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 536) })
		return err
	}}
	err = d.host.Do(func() error { c, err = dialer.DialContext(ctx, "tcp", to.String()); return err })
	return c, err
}
