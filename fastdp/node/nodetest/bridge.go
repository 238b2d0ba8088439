package nodetest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/mesh/vswitch"
)

// nodeKernel is the kernel as one run of a node sees it.
type nodeKernel struct {
	*kernel
	settings *node.Settings // as edited by Config.Tune
	crashing *atomic.Bool   // see machine.Machine.Crashing
}

func (k nodeKernel) OpenHost(c hostnet.Config) (machine.Host, error) {
	// The underlay of this package has no kernel tunnels. Package simhost adds an underlay that has.
	if !k.fake.Connected() {
		if err := k.validate(c); err != nil {
			return nil, err
		}
		c.Mode = hostnet.ModeBridge
	}

	c.Store = nil // the mode of a simulated host never changes, and each write would slow a test down
	h, err := k.fake.Open(c)
	if err != nil {
		return nil, err
	}
	h.DisownAddresses()
	return &bridge{Host: h, kernel: k.kernel, crashing: k.crashing}, nil
}

// validate runs the checks of the parts that a real host would use in the configured mode. Their
// constructors touch neither the kernel nor the network.
func (k nodeKernel) validate(c hostnet.Config) error {
	if err := c.Validate(); err != nil {
		return err
	}
	if c.Mode == hostnet.ModeBridge || (c.Mode == "" && c.NoTAP) {
		return nil // no datapath is used
	}

	if sc := k.settings.Shortcut; !k.settings.NoShortcut && (c.Mode == "" || c.Mode == hostnet.ModeBridgedVXLAN) {
		sc.Subnets = func() []netip.Prefix { return nil }
		if _, err := shortcut.New(sc); err != nil {
			return err
		}
	}

	dc := k.settings.Datapath
	dc.Self = c.Peer.Name
	dc.Forwarder = vswitch.NewForwarder(c.Peer.Name)
	dc.MTU = min(c.MTU, fakehost.MaxTAPMTU)
	_, err := fastdp.New(dc)
	return err
}

// bridge adds the methods to a fake host that only a node needs.
type bridge struct {
	*fakehost.Host
	kernel   *kernel
	crashing *atomic.Bool
}

func (b *bridge) Close() error {
	if b.crashing.Load() {
		return b.Abandon()
	}
	return b.Host.Close()
}

func (b *bridge) Detach(ctx context.Context, port string) error {
	if err := b.Host.Detach(ctx, port); err != nil {
		return err
	}

	b.kernel.seal(port, false)
	b.kernel.removeGuest(port)
	return nil
}

func (b *bridge) Release(ctx context.Context, port string) error { return b.Detach(ctx, port) }

func (b *bridge) Prepare(context.Context, hostnet.Attachment) (net.HardwareAddr, error) {
	return nil, fmt.Errorf("prepare an interface on a simulated host: %w", errors.ErrUnsupported)
}

func (b *bridge) TrackAddresses() func() (map[string][]netip.Prefix, error) {
	known := map[string][]netip.Prefix{}
	return func() (map[string][]netip.Prefix, error) {
		list, err := b.kernel.Containers("", func(string) bool { return false })
		now, changes := map[string][]netip.Prefix{}, map[string][]netip.Prefix{}
		for _, c := range list {
			now[c.Port] = c.Addresses
		}
		for _, ports := range []map[string][]netip.Prefix{known, now} {
			for port := range ports {
				if !slices.Equal(known[port], now[port]) {
					changes[port] = now[port]
				}
			}
		}
		known = now
		return changes, err
	}
}

func (b *bridge) Expose(e hostnet.Exposure) error {
	b.kernel.mu.Lock()
	b.kernel.restricted = e.Restrictions
	b.kernel.mu.Unlock()

	return b.Host.Expose(e)
}

// ExposeNetwork equals JoinNetwork, because a simulated host has no firewall.
func (b *bridge) ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	return b.JoinNetwork(ctx, network, addrs)
}

func (b *bridge) Network(port string) netip.Prefix {
	a, _ := b.kernel.fake.Attachment(port)
	return a.Network
}

// A simulated host has no firewall, no conntrack table and no DHCP server, and its mode never changes.

func (*bridge) AddWorkload(netip.Addr)              {}
func (*bridge) FirewallTrouble() []firewall.Trouble { return nil }
func (*bridge) ObserveClaim(vswitch.Claim)          {}
func (*bridge) DHCP() *dhcp.Server                  { return nil }
func (*bridge) RevertOnClose()                      {}
func (*bridge) Public() *hostnet.Host               { return nil }
