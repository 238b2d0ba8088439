package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/lab"
)

const (
	modemRate  = 10e6 // bit/s in each direction
	modemRTT   = 30 * time.Millisecond
	modemQueue = time.Second
)

// A farHost is a host without containers, to which the second host of a pair is the router.
type farHost struct {
	*lab.Host
	addr netip.Addr
}

// A siteSetup joins the containers of a pair, and makes the further hosts members of the same network.
type siteSetup func(context.Context, *pair, []farHost) error

// behindModem returns a set-up in which the first host of the pair has a poor uplink:
//
//	host 1 ---- modem ---- host 2 ---- more hosts
func behindModem(more int, setup siteSetup) func(context.Context, *pair) error {
	return func(ctx context.Context, p *pair) error {
		if err := p.insertModem(); err != nil {
			return err
		}
		far, err := p.addFarHosts(more)
		if err != nil {
			return err
		}
		if err := setup(ctx, p, far); err != nil {
			return err
		}

		// The kernel's default may be BBR, which would not fill the modem's queue.
		return p.containers[0].Do(func() error {
			routes, err := netlink.RouteGet(p.addrs[1].AsSlice())
			if err != nil {
				return err
			}
			r := routes[0]
			return netlink.RouteAdd(&netlink.Route{LinkIndex: r.LinkIndex, Gw: r.Gw, Dst: netlink.NewIPNet(p.addrs[1].AsSlice()), Congctl: "cubic"})
		})
	}
}

// insertModem replaces the link between the hosts of a pair.
func (p *pair) insertModem() error {
	err := p.hosts[0].Do(func() error { return netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: p.devices[0]}}) })
	if err != nil {
		return err
	}

	var ends [2]*os.File
	for i, h := range p.hosts {
		ends[i], err = openWAN(h, p.underlay[i], "cubic")
		if err != nil {
			return err
		}
		p.add(ends[i].Close)
		p.devices[i] = wanDevice
	}
	for i := range ends {
		go emulateWAN(ends[i], ends[1-i], modemRate, modemRTT, modemQueue)
	}
	return nil
}

func (p *pair) addFarHosts(n int) (far []farHost, err error) {
	for i := range n {
		router := netip.AddrFrom4([4]byte{10, 97, byte(i), 1})
		h := farHost{addr: router.Next()}
		if h.Host, err = p.lab.Host(fmt.Sprintf("host%d", i+3)); err != nil {
			return nil, err
		}
		if _, err := p.lab.Link(p.hosts[1], h.Host, lab.LinkConfig{A: netip.PrefixFrom(router, 24), B: netip.PrefixFrom(h.addr, 24)}); err != nil {
			return nil, err
		}
		if err := h.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: router.AsSlice()}) }); err != nil {
			return nil, err
		}
		far = append(far, h)
	}
	return far, p.hosts[1].Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
}

// weaverSite runs the daemon on all hosts, with address allocation and DNS as by default. Only the
// first host gets the settings in branch.
func weaverSite(branch weaverConfig) siteSetup {
	common := weaverConfig{Password: benchPassword, Range: netip.MustParsePrefix("10.32.0.0/12"), Seed: hostPeer(1), DNSListen: "127.0.0.1:53", ResolvConf: os.DevNull}
	first := common
	first.Leaf = branch.Leaf
	first.UplinkRate = branch.UplinkRate

	return func(ctx context.Context, p *pair, far []farHost) error {
		if err := daemons(first)(ctx, p); err != nil {
			return err
		}
		for i, h := range far {
			c := common
			c.Name = hostPeer(i + 2)
			c.Peers = []string{p.underlay[1].String()}
			c.Socket = filepath.Join(p.dir, h.Name()+".sock")
			if _, err := p.startWeaver(ctx, h.Namespace, c); err != nil {
				return err
			}
		}
		return awaitPeers(ctx, p.clients[0], 2+len(far))
	}
}

// awaitPeers waits until a daemon knows n peers, including itself.
func awaitPeers(ctx context.Context, client *api.Client, n int) error {
	return poll(ctx, func() (bool, error) {
		report, err := client.Report(ctx)
		if err == nil && len(report.Router.Peers) < n {
			return false, fmt.Errorf("the first host knows %d of %d peers", len(report.Router.Peers), n)
		}
		return true, err
	})
}

// awaitTunnels waits until a daemon has n encrypted tunnels of Open vSwitch.
func awaitTunnels(ctx context.Context, client *api.Client, n int) error {
	return poll(ctx, func() (bool, error) {
		report, err := client.Report(ctx)
		if err != nil {
			return true, err
		}
		if mode := report.Bridge.Mode; mode != string(hostnet.ModeBridgedFastdp) {
			return true, fmt.Errorf("the first host has chosen the mode %s", mode)
		}

		tunnels := 0
		for _, c := range report.Router.Connections {
			if c.Link.Overlay == "fastdp2" && c.Link.Established && c.Link.Encrypted {
				tunnels++
			}
		}
		if tunnels < n {
			return false, fmt.Errorf("the first host has %d of %d tunnels", tunnels, n)
		}
		return true, nil
	})
}

// wireGuardSite runs wireguard-go on all hosts. The first host keeps a session with each other host
// alive, as it would have to behind NAT in order to stay reachable.
func wireGuardSite(ctx context.Context, p *pair, far []farHost) error {
	const keepalive = "persistent_keepalive_interval=25\n"
	configs, err := p.wireGuardConfigs()
	if err != nil {
		return err
	}
	configs[0].More = keepalive

	for _, h := range far {
		c := configs[1]
		c.Allowed = routedNet(0)
		var public string
		c.PrivateKey, public, err = wireGuardKeys()
		if err != nil {
			return err
		}
		configs[0].More += fmt.Sprintf("public_key=%s\nendpoint=%s\n%s", public, netip.AddrPortFrom(h.addr, c.Port), keepalive)

		d, err := p.start(context.WithoutCancel(ctx), h.Namespace, "wireguard", c, "")
		if err != nil {
			return err
		}
		err = errors.Join(d.next(&struct{}{}), h.Do(func() error { return routeThrough(wireGuardDevice, c.Allowed) }))
		if err != nil {
			return err
		}
	}
	return p.startWireGuard(ctx, configs)
}
