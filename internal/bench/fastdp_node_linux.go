package main

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const fastdpDevice = "datapath"

// A datapathNode is fastdp on a host, with the switch that chooses it.
type datapathNode struct {
	name peer.Name
	addr netip.AddrPort
	odp  odp.Config // reaches the host's datapath
	fwd  *vswitch.Forwarder
	dp   *fastdp.Datapath
	sw   *vswitch.Switch
}

// openNode starts fastdp on a host and waits until it runs. It runs until the pair is closed.
func (p *pair) openNode(ctx context.Context, host int, encrypt bool) (*datapathNode, error) {
	ns, err := namespace.Open(p.hosts[host].Path())
	if err != nil {
		return nil, err
	}
	p.add(ns.Close)
	name, running := hostPeer(host), context.WithoutCancel(ctx)
	n := &datapathNode{name: name, addr: netip.AddrPortFrom(p.underlay[host], mesh.DefaultPort), odp: odp.Config{NetNS: ns.Fd()}, fwd: vswitch.NewForwarder(name)}
	cfg := fastdp.Config{Self: name, Forwarder: n.fwd, Name: fastdpDevice, MTU: p.mtu, ODP: n.odp}
	if encrypt {
		if cfg.Protector, err = p.protector(running, ns); err != nil {
			return nil, err
		}
	}
	if n.dp, err = fastdp.New(cfg); err != nil {
		return nil, err
	}
	n.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: name, Overlays: []overlay.Overlay{n.dp.Overlay()}, Forwarder: n.fwd})
	if err != nil {
		return nil, err
	}
	p.run(running, n.dp.Run, n.sw.Run)
	return n, poll(ctx, func() (bool, error) {
		if st := n.dp.Status(); !st.Running {
			return false, fmt.Errorf("fastdp does not run: %s", st.Problem)
		}
		return true, nil
	})
}

// protector starts the IPsec of a host.
func (g *group) protector(ctx context.Context, ns *namespace.Handle) (*ipsec.Protector, error) {
	var kernel *ipsec.XFRM
	err := ns.Do(func() (err error) {
		kernel, err = ipsec.OpenKernel()
		return err
	})
	if err != nil {
		return nil, err
	}
	g.add(kernel.Close)
	p, err := ipsec.New(ipsec.Config{Kernel: kernel})
	if err == nil {
		g.run(ctx, p.Run)
	}
	return p, err
}

// newStar returns the routes of a peer that is connected to all others. The last 12 bits of a name are the short ID.
func newStar(self peer.Name, others ...peer.Name) overlaytest.Routes {
	direct, ids := map[peer.Name]peer.Name{}, map[peer.Name]peer.ShortID{self: peer.ShortID(self) & peer.MaxShortID}
	for _, p := range others {
		direct[p], ids[p] = p, peer.ShortID(p)&peer.MaxShortID
	}
	return overlaytest.Routes{
		Hops: direct, Floods: map[peer.Name][]peer.Name{self: others}, Trees: map[peer.Name]map[peer.Name]peer.Name{self: direct}, IDs: ids,
	}
}
