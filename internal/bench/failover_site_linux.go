package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh"
)

const (
	failoverPing   = 20 * time.Millisecond
	failoverWarmUp = 3 * time.Second
	failoverLimit  = 2 * time.Minute // for anything that a scenario waits for
)

// site holds the hosts of one scenario. Host N has the address 10.99.N.2 behind a router that injects the
// faults. After the first error, which is kept in err, its methods do nothing.
type site struct {
	scenario
	failoverOptions
	group
	ctx context.Context
	err error

	dir        string
	lab        *lab.Lab
	router     *lab.Host
	hosts      map[int]*lab.Host
	containers map[int]*lab.Namespace
	daemons    map[int]*child
	children   []*child
	ping       pinger

	overlay string
	since   time.Time      // when the measurement begins
	result  time.Duration  // set by a scenario that measures something other than the ping
	restart *restartResult // set by a scenario that restarts a daemon with a handover
}

func containerAddr(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 47, 0, byte(n)}) }

func (c *site) try(step func() error) {
	if c.err == nil {
		c.err = step()
	}
}

func (c *site) sleep(d time.Duration) { c.try(func() error { return pause(c.ctx, d) }) }

func (c *site) await(what string, done func() bool) {
	for start := time.Now(); c.err == nil && !done(); c.sleep(50 * time.Millisecond) {
		if time.Since(start) > failoverLimit {
			c.err = fmt.Errorf("timed out waiting for %s", what)
		}
	}
}

// run feeds commands to ip or nft.
func (c *site) run(ns *lab.Namespace, tool string, commands ...string) {
	c.try(func() error {
		cmd := ns.Command(c.ctx, tool, map[string]string{"ip": "-batch", "nft": "-f"}[tool], "-")
		cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s %q: %w: %s", tool, commands, err, out)
		}
		return nil
	})
}

// sysctl enables an IPv4 setting.
func (c *site) sysctl(ns *lab.Namespace, name string) {
	c.try(func() error {
		return ns.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/"+name, []byte("1"), 0) })
	})
}

// drop makes the router drop the packets that match.
func (c *site) drop(matches ...string) {
	var rules []string
	for _, match := range matches {
		rules = append(rules, "add rule ip faults forward "+match+" drop")
	}
	c.run(c.router.Namespace, "nft", rules...)
}

// build starts the hosts and the ping.
func (c *site) build() {
	if c.setUp != nil {
		c.setUp(c)
		return
	}
	c.hosts, c.containers, c.daemons = map[int]*lab.Host{}, map[int]*lab.Namespace{}, map[int]*child{}
	c.try(func() (err error) { c.dir, err = os.MkdirTemp("", "failover"); return err })
	c.add(func() error { return os.RemoveAll(c.dir) })
	c.try(func() (err error) { c.lab, err = lab.New(); return err })
	if c.err == nil {
		c.add(c.lab.Close)
	}
	c.try(func() (err error) { c.router, err = c.lab.Host("router"); return err })
	size := 2 + max(c.relays, 1)
	for n := 1; n <= size; n++ {
		c.try(func() (err error) { c.hosts[n], err = c.lab.Host(fmt.Sprint("h", n)); return err })
		c.try(func() (err error) { c.containers[n], err = c.hosts[n].Container(fmt.Sprint("c", n)); return err })
		c.uplink(n, n)
	}
	if c.name == "link-lost" {
		c.uplink(2, 12)
	}
	if c.err != nil {
		return
	}
	c.sysctl(c.router.Namespace, "ip_forward")
	c.run(c.router.Namespace, "nft", "add table ip faults", "add chain ip faults forward { type filter hook forward priority 0; }")
	if c.relays > 0 && c.sparse {
		c.drop(between[0]+" meta l4proto tcp", between[1]+" meta l4proto tcp")
	} else if c.relays > 0 {
		c.drop(between...)
	}
	for n := range c.hosts {
		c.launch(n)
	}
	for n := range c.hosts {
		c.await("connections", func() bool { return c.connected(n) })
	}
	c.attach(1, 1)
	c.attach(2, 2)
	c.try(func() error { return c.ping.start(c.ctx, c.containers, max(c.size, 56)) })
	c.sleep(failoverWarmUp)
	c.await("traffic", func() bool { return c.ping.longestGap(time.Now().Add(-2*time.Second)) < time.Second })
	c.await("connections", func() bool { return c.connected(1) }) // by now with the best overlay
}

// uplink connects a host to the router. Without segmentation offload, the router sees packets as they
// would be on a wire.
func (c *site) uplink(host, network int) {
	c.try(func() error {
		addr := func(last byte) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 99, byte(network), last}), 24)
		}
		link, err := c.lab.Link(c.router, c.hosts[host], lab.LinkConfig{A: addr(1), B: addr(2)})
		if err != nil {
			return err
		}
		port, name := link.Device(c.router), fmt.Sprint("r", network)
		c.run(c.router.Namespace, "ip", "link set "+port+" down", "link set "+port+" name "+name, "link set "+name+" up")
		c.run(c.hosts[host].Namespace, "ip", "link set "+link.Device(c.hosts[host])+" gso_max_segs 1",
			fmt.Sprintf("route add 10.99.0.0/16 via %s metric %d", addr(1).Addr(), network))
		return c.err
	})
}

// connected reports whether a host has all its connections, and records their overlay.
func (c *site) connected(host int) bool {
	want := len(c.hosts) - 1
	if c.relays > 0 && host <= 2 {
		want--
	}
	r, _ := c.client(host).Report(c.ctx) // a failed request has no connections
	up := slices.DeleteFunc(r.Router.Connections, func(conn mesh.ConnStatus) bool { return conn.State != "established" })
	if len(up) < want {
		return false
	}
	c.overlay = up[0].Link.Overlay
	return true
}

func (c *site) socket(host int) string      { return filepath.Join(c.dir, fmt.Sprint(host, ".sock")) }
func (c *site) client(host int) *api.Client { return api.NewClient(c.socket(host)) }

// attach attaches the container of a host, with the address of container addr.
func (c *site) attach(host, addr int) {
	c.try(func() error {
		r := api.AttachRequest{
			NetNS: c.containers[host].Path(), ID: fmt.Sprint("c", host), Addresses: []netip.Prefix{netip.PrefixFrom(containerAddr(addr), 24)},
		}
		if host > 1 {
			r.Names = []string{"web"}
		}
		_, err := c.client(host).Attach(c.ctx, r)
		return err
	})
}

// spawn starts a child process.
func (c *site) spawn(ns *lab.Namespace, kind string, config any) (p *child) {
	c.try(func() (err error) { p, err = c.start(c.ctx, ns, kind, config, ""); return err })
	if c.err == nil {
		c.children = append(c.children, p)
	}
	return p
}

func (c *site) launch(host int) {
	config := weaverConfig{Name: hostPeer(host), Socket: c.socket(host), DNSListen: "127.0.0.1:53", Shortcut: c.shortcut, LogLevel: slog.LevelDebug}
	config.Leaf = c.leaf && host == 2
	if c.sparse {
		config.FullMesh = 2
	}
	if !c.clear {
		config.Password = benchPassword
	}
	for n := 1; n <= len(c.hosts); n++ {
		if n != host {
			config.Peers = append(config.Peers, fmt.Sprintf("10.99.%d.2", n))
		}
	}
	c.runDaemon(host, config)
}

// runDaemon starts the daemon of a host, and waits until it is ready.
func (c *site) runDaemon(host int, config weaverConfig) {
	config.program = c.program
	c.try(func() (err error) {
		c.daemons[host], err = c.startWeaver(c.ctx, c.hosts[host].Namespace, config)
		return err
	})
	if c.err == nil {
		c.children = append(c.children, c.daemons[host])
	}
}

func (c *site) signal(host int, s syscall.Signal) {
	c.try(func() error { return c.daemons[host].Signal(s) })
}

// stop ends the daemon of a host with a signal and waits for it.
func (c *site) stop(host int, s syscall.Signal) {
	c.signal(host, s)
	if c.err == nil {
		_ = c.daemons[host].wait() // it reports the signal
	}
}
