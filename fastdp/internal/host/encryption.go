package host

import (
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// adoptTunnelGuard keeps the guard of a previous run in the firewall until NewDatapath decides about it.
func (h *Host) adoptTunnelGuard() {
	if h.bridge.Datapath == "" {
		return // the tunnels have been removed
	}
	previous, err := tunnelguard.Read(firewall.Table(h.cfg.Bridge))
	if err != nil {
		h.cfg.Log.Warn("firewall rules of the previous run are damaged", "err", err)
	}
	h.firewall.GuardTunnels(previous.Ports, previous.Plain)
}

// setEncryption prepares the host for a datapath with or without a Protector.
func (h *Host) setEncryption(c fastdp.Config) (err error) {
	// The ports of peers that have left would otherwise stay blocked until the host reboots.
	guarded := slices.DeleteFunc(h.firewall.GuardedPorts(), func(port uint16) bool {
		exists, err := device.Exists(fmt.Sprint("vxlan-", port))
		return err == nil && !exists
	})
	switch p := c.Protector.(type) {
	case observedProtector:
		return h.guardTunnels(p, append(guarded, c.Port))
	case nil:
		if h.cfg.Peer.Encrypted { // the flows of a previous run without a password would otherwise be adopted
			if err := wiring.RemoveTunnels(c.Name); err != nil {
				return err
			}
		}
		if err := prereq.CheckXFRMABI(); err != nil && len(guarded) > 0 {
			h.cfg.Log.Warn("IPsec state of a previous run not removed; it blocks kernel tunnels until the host reboots", "err", err)
		}
		if c.Bridge != "" {
			err = wiring.EndVXLANEncryption(c.Bridge, c.Port, guarded...)
		} else {
			err = wiring.EndEncryption(c.Name, c.Port, guarded...)
		}
	}
	if err == nil {
		h.firewall.GuardTunnels(nil, nil)
	}
	return err
}

// observedProtector is an [ipsec.Protector], or a type that embeds it.
type observedProtector interface {
	Guard(port uint16) error
	ObserveGuard(func(ports []uint16, plain []ipsec.Selector))
}

var _ observedProtector = (*ipsec.Protector)(nil)

// guardTunnels makes the firewall follow a Protector. The Protector adopts the ports first, so that its
// first report does not remove rules that the tunnels of the previous run need.
func (h *Host) guardTunnels(p observedProtector, ports []uint16) error {
	for _, port := range ports {
		if err := p.Guard(port); err != nil {
			return err
		}
	}
	p.ObserveGuard(func(ports []uint16, plain []ipsec.Selector) {
		var tunnels []tunnelguard.Tunnel
		for _, s := range plain {
			tunnels = append(tunnels, tunnelguard.Tunnel{Local: s.Src.Addr(), Remote: s.Dst.Addr(), Port: s.Port})
		}
		if !h.closed.Load() { // Close may have removed the rules
			h.firewall.GuardTunnels(ports, tunnels)
		}
	})
	return nil
}
