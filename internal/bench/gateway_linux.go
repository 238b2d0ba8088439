package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh"
)

const (
	gatewayClients = 200 // containers on host 1
	// sparseHosts is enough for the two gateways not to be neighbours, because a host has about a dozen.
	sparseHosts  = 24
	dialInterval = 5 * time.Millisecond
	// dialTimeout ends an attempt before TCP would retransmit its SYN.
	dialTimeout = 900 * time.Millisecond
	lanServer   = "192.168.7.250"
)

// gatewayScenarios returns the scenarios in which the active one of two gateways loses power.
func gatewayScenarios() (list []scenario) {
	for _, s := range []struct {
		name  string
		hosts int
		clear bool
	}{{"gateway-off", 4, false}, {"gateway-off-kernel", 4, true}, {"gateway-off-sparse", sparseHosts, false}, {"gateway-off-sparse-kernel", sparseHosts, true}} {
		g := &gatewaySite{size: s.hosts}
		list = append(list, scenario{name: s.name, clear: s.clear, setUp: g.build, fault: g.measure})
	}
	return list
}

// gatewaySite is a cluster in which the containers of host 1 reach a server on the LAN behind two gateways.
type gatewaySite struct {
	size            int
	active, standby int
	clients         []*lab.Namespace
}

func (g *gatewaySite) build(c *site) {
	g.startHosts(c)
	g.chooseGateways(c)
	g.addLAN(c)
	for i := range gatewayClients {
		c.try(func() error {
			ns, err := c.hosts[1].Container(fmt.Sprint("client", i))
			if err == nil {
				g.clients = append(g.clients, ns)
				_, err = c.client(1).Attach(c.ctx, api.AttachRequest{NetNS: ns.Path()})
			}
			return err
		})
	}
	for _, client := range g.clients {
		c.await("a connection to the LAN", func() bool { return dialLAN(c.ctx, client) })
	}
	c.sleep(15 * time.Second) // until a sparse mesh considers all of these paths idle
	c.try(func() error {
		r, err := c.client(1).Report(c.ctx)
		if err != nil {
			return err
		}
		if r.Router.Sparse != (g.size == sparseHosts) {
			return fmt.Errorf("the mesh has the wrong shape (sparse: %t)", r.Router.Sparse)
		}
		if r.Routes[0].Gateways[0].Peer != hostPeer(g.active) { // the machine has stalled the first gateway
			g.active, g.standby = g.standby, g.active
		}
		c.overlay = r.Router.Connections[0].Link.Overlay
		return nil
	})
}

func (g *gatewaySite) startHosts(c *site) {
	c.hosts, c.daemons = map[int]*lab.Host{}, map[int]*child{}
	c.try(func() (err error) { c.dir, err = os.MkdirTemp("", "failover"); return err })
	c.add(func() error { return os.RemoveAll(c.dir) })
	if c.try(func() (err error) { c.lab, err = lab.New(); return err }); c.err == nil {
		c.add(c.lab.Close)
	}
	var wan *lab.Switch
	c.try(func() (err error) { wan, err = c.lab.Switch("wan"); return err })
	for n := 1; n <= g.size; n++ {
		if c.hosts[n] = c.hostOn(wan, fmt.Sprint("h", n), fmt.Sprint("10.99.0.", n)); c.err != nil {
			return
		}
		config := weaverConfig{Name: hostPeer(n), Socket: c.socket(n), Range: netip.MustParsePrefix("10.32.0.0/12"), FullMesh: 8}
		if n > 1 {
			config.Peers = []string{fmt.Sprint("10.99.0.", n/2)}
		}
		if !c.clear {
			config.Password = benchPassword
		}
		c.runDaemon(n, config)
	}
	c.await("all peers", func() bool {
		r, _ := c.client(1).Report(c.ctx) // a failed request has no peers
		return len(r.Router.Peers) == g.size
	})
	c.sleep(failoverWarmUp)
}

// hostOn adds a host to a switch.
func (c *site) hostOn(s *lab.Switch, name, addr string) (h *lab.Host) {
	c.try(func() (err error) { h, err = c.lab.Host(name); return err })
	c.try(func() error { _, err := s.Join(h, netip.MustParsePrefix(addr+"/24")); return err })
	return h
}

// chooseGateways prefers the hardest case, in which the standby is a neighbour of neither the active gateway nor host 1.
func (g *gatewaySite) chooseGateways(c *site) {
	g.active, g.standby = 2, 3
	for n := 3; n <= g.size && c.err == nil; n++ {
		var r api.Report
		r, c.err = c.client(n).Report(c.ctx)
		if !slices.ContainsFunc(r.Router.Connections, func(conn mesh.ConnStatus) bool { return conn.Name == hostPeer(1) || conn.Name == hostPeer(2) }) {
			g.standby = n
		}
	}
}

func (g *gatewaySite) addLAN(c *site) {
	var lan *lab.Switch
	c.try(func() (err error) { lan, err = c.lab.Switch("lan"); return err })
	server := c.hostOn(lan, "server", lanServer)
	c.try(func() error {
		l, err := server.Listen("tcp4", ":80")
		if err != nil {
			return err
		}
		c.add(l.Close)
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_ = conn.Close()
			}
		}()
		return nil
	})
	for i, n := range []int{g.active, g.standby} {
		addr := netip.MustParsePrefix(fmt.Sprintf("192.168.7.%d/24", n))
		if c.try(func() error { _, err := lan.Join(c.hosts[n], addr); return err }); c.err != nil {
			return
		}
		c.sysctl(c.hosts[n].Namespace, "ip_forward")
		c.try(func() error {
			_, err := c.client(n).AddRoute(c.ctx, api.RouteRequest{Prefix: addr.Masked()})
			return err
		})
		c.await("the route", func() bool {
			r, _ := c.client(1).Report(c.ctx) // await gives up eventually
			return len(r.Routes) == 1 && len(r.Routes[0].Gateways) == i+1
		})
	}
}

func dialLAN(ctx context.Context, client *lab.Namespace) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := client.DialContext(ctx, "tcp4", lanServer+":80")
	return err == nil && conn.Close() == nil
}

// measure lets the containers take turns at opening connections. The result is the time from the loss of power
// until the attempt after the last failed attempt has connected.
func (g *gatewaySite) measure(c *site) {
	const attempts = 6 * gatewayClients
	c.powerOff(g.active)
	connected := make([]time.Duration, attempts) // zero for a failure
	var wg sync.WaitGroup
	for i := 0; i < attempts && c.err == nil; i++ {
		wg.Go(func() {
			if dialLAN(c.ctx, g.clients[i%gatewayClients]) {
				connected[i] = time.Since(c.since)
			}
		})
		c.sleep(dialInterval)
	}
	wg.Wait()
	for slices.Contains(connected, 0) {
		connected = connected[slices.Index(connected, 0)+1:]
	}
	c.try(func() error {
		if len(connected) < gatewayClients {
			return fmt.Errorf("connections still fail after %v", time.Since(c.since).Round(time.Second))
		}
		c.result = connected[0]
		return nil
	})
}
