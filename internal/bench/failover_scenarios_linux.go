package main

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
)

// scenario is a fault that happens while a container on host 1 pings a container on host 2.
type scenario struct {
	name   string
	relays int           // if not zero, hosts 1 and 2 reach each other only through so many relays
	clear  bool          // no password, because the scenario needs kernel forwarding and ESP may be missing
	sparse bool          // the mesh is sparse; with relays, hosts 1 and 2 have a session instead of a connection
	leaf   bool          // host 2 is a leaf
	alone  bool          // it needs the whole machine, and so runs after the other scenarios
	size   int           // of the UDP payload; zero means 56 bytes
	target time.Duration // zero means one second
	fault  func(*site)
	setUp  func(*site) // replaces the usual hosts and the ping
}

func (s scenario) String() string { return s.name }

// between are the nftables matches for packets between hosts 1 and 2.
var between = []string{"iifname r1 oifname r2", "iifname r2 oifname r1"}

func scenarios() []scenario {
	restart := func(host int, signal syscall.Signal) func(*site) {
		return func(c *site) { c.stop(host, signal); c.launch(host) }
	}
	return []scenario{
		{name: "no-fault", fault: func(*site) {}},
		{name: "loaded", fault: (*site).load},
		{name: "term-endpoint", fault: restart(2, syscall.SIGTERM)},
		{name: "kill-endpoint", fault: restart(2, syscall.SIGKILL)},
		{name: "term-relay", relays: 1, fault: restart(3, syscall.SIGTERM)},
		{name: "kill-relay", relays: 1, fault: restart(3, syscall.SIGKILL)},
		{name: "stopped-relay", relays: 2, fault: func(c *site) { c.stop(3, syscall.SIGTERM) }},
		{name: "frozen-relay", relays: 2, fault: func(c *site) { c.signal(3, syscall.SIGSTOP) }},
		{name: "relay-off", relays: 2, fault: func(c *site) { c.powerOff(3) }},
		{name: "down-30s", clear: true, fault: func(c *site) {
			c.stop(2, syscall.SIGTERM)
			c.sleep(30 * time.Second)
			c.launch(2)
		}},
		{name: "frozen-endpoint", clear: true, fault: func(c *site) {
			c.signal(2, syscall.SIGSTOP)
			c.sleep(30 * time.Second)
			c.signal(2, syscall.SIGCONT)
		}},
		{name: "blackhole-all", fault: func(c *site) { c.drop(between...) }},
		{name: "blackhole-udp", fault: func(c *site) { c.drop(between[0]+" meta l4proto != tcp", between[1]+" meta l4proto != tcp") }},
		{name: "blackhole-one-way", fault: func(c *site) { c.drop(between[0]) }},
		{name: "blackhole-kernel", clear: true, fault: (*site).breakSteadyPath},
		{name: "blackhole-tunnel", clear: true, fault: (*site).dropTunnel},
		{name: "partition-90s", fault: func(c *site) {
			c.drop("iifname r2", "oifname r2")
			c.sleep(90 * time.Second)
			c.run(c.router.Namespace, "nft", "flush chain ip faults forward")
			c.since = time.Now()
		}},
		{name: "address-change", target: 3 * time.Second, fault: (*site).changeAddress},
		{name: "leaf-blackhole", leaf: true, target: 3 * time.Second, fault: (*site).breakSteadyPath},
		{name: "leaf-blackhole-clear", leaf: true, clear: true, target: 3 * time.Second, fault: (*site).breakSteadyPath},
		{name: "leaf-idle-tunnel", leaf: true, clear: true, target: 3 * time.Second, fault: (*site).breakIdleTunnel},
		{name: "leaf-roams", leaf: true, target: 3 * time.Second, fault: (*site).roamWhileIdle},
		{name: "leaf-roams-clear", leaf: true, clear: true, target: 3 * time.Second, fault: (*site).roamWhileIdle},
		{name: "link-lost", fault: func(c *site) { c.run(c.hosts[2].Namespace, "ip", "link set eth0 down") }},
		{name: "mtu-1300", size: 1348, target: 3 * time.Second, fault: func(c *site) { c.drop("meta length > 1300") }},
		{name: "container-moves", fault: (*site).moveContainer},
		{name: "container-moves-mac", fault: func(c *site) {
			var old *net.Interface
			c.try(func() error {
				return c.containers[2].Do(func() (err error) { old, err = net.InterfaceByName("ethwe"); return err })
			})
			c.moveContainer()
			if c.err == nil {
				c.sysctl(c.containers[3], "conf/ethwe/arp_notify")
				c.run(c.containers[3], "ip", "link set ethwe address "+old.HardwareAddr.String())
			}
		}},
		{name: "guest-moves", target: time.Second / 2, fault: (*site).moveGuest},
		{name: "guest-moves-clear", clear: true, target: time.Second / 2, fault: (*site).moveGuest},
		{name: "dead-name", target: 3 * time.Second, fault: (*site).deadName},
		{name: "dead-name-kernel", clear: true, target: 3 * time.Second, fault: func(c *site) {
			c.attach(3, 3)
			c.sleep(restTime) // until the tunnels of host 3 rest
			c.timeDeadName()
		}},
		{name: "idle-full-path", clear: true, fault: (*site).breakIdleTunnel},
		{name: "idle-full-tunnel", clear: true, fault: func(c *site) {
			c.idle()
			c.dropTunnel()
			c.resume()
		}},
		{name: "idle-tunnel", clear: true, sparse: true, target: 1500 * time.Millisecond, fault: (*site).breakIdleTunnel},
		{name: "idle-session", clear: true, sparse: true, relays: 1, target: 1500 * time.Millisecond, fault: (*site).breakIdleTunnel},
		{name: "idle-arp", clear: true, sparse: true, relays: 1, target: 2 * time.Second, fault: func(c *site) {
			c.idleThenCut()
			c.resolveAgain()
		}},
		{name: "idle-broadcast", clear: true, sparse: true, target: 2 * time.Second, fault: (*site).idleBroadcast},
		{name: "owner-firewall", clear: true, target: 5 * time.Second, fault: (*site).ownerFirewall},
		{name: "arp-local-down", clear: true, fault: func(c *site) { c.resolveWithout(1) }},
		{name: "arp-remote-down", clear: true, fault: func(c *site) { c.resolveWithout(2) }},
		{name: "multicast-relay-off", clear: true, sparse: true, relays: 2, fault: (*site).multicastRelayOff},
		{name: "multicast-lossy", clear: true, sparse: true, relays: 2, fault: (*site).multicastLossy},
		{name: "vpn-over-overlay", fault: (*site).vpnOverOverlay},
		{name: "frozen-among-1000", alone: true, target: 10 * time.Second, setUp: func(*site) {}, fault: (*site).freezeAmongThousand},
	}
}

func (c *site) powerOff(host int) {
	c.run(c.hosts[host].Namespace, "ip", "link set eth0 down")
	c.stop(host, syscall.SIGKILL)
}

// moveContainer moves the address of the pinged container to host 3.
func (c *site) moveContainer() {
	c.try(func() error { return c.client(2).Detach(c.ctx, api.DetachRequest{ID: "c2"}) })
	c.attach(3, 2)
}

// load starts two busy loops and a TCP stream that saturates the path. Nothing fails, so no path should
// be declared down.
func (c *site) load() {
	at := netip.AddrPortFrom(containerAddr(2), 0)
	c.spawn(c.router.Namespace, "spin", 2)
	sink := c.spawn(c.containers[2], "sink", loadConfig{Addr: at, Streams: 1})
	c.try(func() error { return sink.next(&at) })
	c.spawn(c.containers[1], "source", loadConfig{Addr: at, Streams: 1})
}

func (c *site) deadName() {
	c.attach(3, 3)
	c.timeDeadName()
}

// timeDeadName measures how long DNS still returns the address of a dead host's container beside a live one.
func (c *site) timeDeadName() {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return c.hosts[1].DialContext(ctx, network, "127.0.0.1:53")
	}}
	resolvesTo := func(containers ...int) func() bool {
		return func() bool {
			addrs, _ := resolver.LookupNetIP(c.ctx, "ip4", "web.weave.local.")
			missing := func(n int) bool { return !slices.Contains(addrs, containerAddr(n)) }
			return len(addrs) == len(containers) && !slices.ContainsFunc(containers, missing)
		}
	}
	c.await("both DNS records", resolvesTo(2, 3))
	c.powerOff(2)
	since := time.Now()
	c.await("the dead host's record to disappear", resolvesTo(3))
	c.result = time.Since(since)
}
