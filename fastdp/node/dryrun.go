package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/nameservice"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve"
)

// dryRun makes the checks of [builder.build] while another program may still use the bridge and the ports.
// It may create empty files, but it stores nothing in them and changes nothing in the kernel.
func (b *builder) dryRun() error {
	steps := []func() error{b.checkIPv6, b.openStore, b.lockBridge, b.previewIdentity, b.survey, b.checkSettings, b.previewRouter}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}

	mode, err := b.planHost()
	if err != nil {
		return err
	}
	if err := b.checkEngines(mode); err != nil {
		return err
	}

	b.options.DryRun(string(mode))
	return nil
}

// previewIdentity is like identify, but stores nothing. No check depends on the name of a new peer.
func (b *builder) previewIdentity() (err error) {
	if err := b.prepare(); err != nil {
		return err
	}

	if b.imported != nil {
		b.saved = b.imported.Allocations
	} else if b.saved, err = b.options.Prefix.LoadAllocations(); err != nil {
		return err
	}

	b.identity.Name = cmp.Or(b.settings.Mesh.Name, b.saved.Peer, peer.Random())
	return nil
}

// previewRouter builds the router on arbitrary ports.
func (b *builder) previewRouter() (err error) {
	if b.sockets, err = listenAnywhere(b.settings.Mesh.Listen); err != nil {
		return fmt.Errorf("listen for peers (%s): %w", b.options.Terms.Of(nodeext.TermListen), err)
	}
	b.onClose(b.sockets.Close)
	return b.newRouter(b.config.Peers, nil)
}

// planHost returns the mode that openHost would choose.
func (b *builder) planHost() (wiring.Mode, error) {
	links, err := b.machine.ReadLinks()
	if err != nil {
		return "", err
	}

	c := b.hostConfig()
	mode, mtu, err := wiring.Plan(wiring.Config{
		Name:       c.Bridge,
		Mode:       wiring.Mode(c.Mode),
		MTU:        c.MTU,
		NoTAP:      c.NoTAP,
		CheckVXLAN: host.CheckVXLAN(c.Peer, c.CheckVXLAN),
		Wiring:     b.store.Wiring(),
		InUse:      slices.ContainsFunc(b.found.Known, func(att workload.Record) bool { return links.Port(att.Port) }),
	}, links)
	if err != nil {
		return "", err
	}

	// The mode and the MTU may come from the existing bridge.
	if mode == wiring.ModeDirect && c.SpoofGuard {
		return "", fmt.Errorf("spoof guard: %w", host.ErrBypassed)
	}
	c.MTU = mtu
	return mode, c.Validate()
}

// checkEngines builds the engines without files and devices, so that they validate their settings.
func (b *builder) checkEngines(mode wiring.Mode) error {
	s := &b.settings
	c := compose.Config{PreferNear: s.PreferNear, IPAM: s.IPAM}
	if b.ipv6 {
		c.IPAM6 = new(s.IPAM6)
	}
	if !s.NoDNS {
		c.Names = dns.Config{Domain: s.Resolver.Domain}
	}

	if b.saved.Peer == b.identity.Name {
		c.IPAM.Store = new(ipam.MemStore)
		if err := c.IPAM.Store.Commit(ipam.Change{State: b.saved.Saved.State, Put: b.saved.Saved.Holdings}); err != nil {
			return err
		}
	}

	plane := dataplane.Config{Relay: true, Only: s.Overlays}

	// The overlays of the kernel and of the program do not exist yet, so sleeve stands in for them.
	if mode != wiring.ModeBridge && b.checkKernelOverlay() == nil || len(s.Carriers) > 0 {
		plane.Only = nil
	}
	if err := b.attachPlane(plane, hostnet.Mode(mode)); err != nil {
		return err
	}

	if err := b.engines.AddControlPlane(c); err != nil || s.NoDNS {
		return err
	}
	return nameservice.Check(nameservice.Config{Server: s.Resolver, Listen: s.ResolverAddr, Terms: b.options.Terms}, b.engines.Names)
}

// listenAnywhere opens the sockets of the engines on free ports of the configured address.
func listenAnywhere(configured netip.AddrPort) (*compose.Sockets, error) {
	at := netip.AddrPortFrom(configured.Addr(), 0)
	tcp, err := net.Listen("tcp", at.String())
	if err != nil {
		return nil, err
	}

	udp, err := sleeve.Listen(at)
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	return &compose.Sockets{TCP: tcp, UDP: standIn{udp, configured}}, nil
}

// A standIn is a socket that claims to have the configured port, which the router compares with its own port.
type standIn struct {
	sleeve.Conn
	addr netip.AddrPort
}

func (s standIn) LocalAddr() netip.AddrPort { return s.addr }
