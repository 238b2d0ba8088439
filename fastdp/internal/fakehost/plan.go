package fakehost

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
)

// These limits are the same as in package wiring.
const (
	MaxTAPMTU   = 65535 - overlay.HeaderLen // a larger MTU is reduced to this value
	minVXLANMTU = 576
	maxVXLANMTU = 65535 - 70
)

// A plan holds the choices of Open.
type plan struct {
	mode     hostnet.Mode
	mtu      int
	fallback string // why a faster mode is not used
	previous *bridge
	stored   wiring.Wiring
}

// plan chooses the mode and the MTU. It changes nothing, so every refusal belongs here.
func (m *Machine) plan(c hostnet.Config) (p plan, err error) {
	if p.stored, err = host.LoadWiring(c.Store); err != nil {
		return p, err
	}

	m.mu.Lock()
	p.previous = m.bridges[c.Bridge]
	existing := m.own.links[c.Bridge]
	if p.previous != nil {
		p.mtu = existing.mtu
	}
	ports := m.portsOf(c.Bridge)
	hasMembers := slices.ContainsFunc(ports, func(l *link) bool { return l.request.Network.IsValid() })
	m.mu.Unlock()

	if existing != nil && p.previous == nil {
		return p, fmt.Errorf("bridge %s: %w", c.Bridge, device.ErrWrongKind)
	}
	if mac := overlay.MAC(c.Peer.Name.Bytes()); mac.IsGroup() {
		return p, fmt.Errorf("setting the MAC address of %s to %s: %w", c.Bridge, mac, syscall.EADDRNOTAVAIL)
	}

	p.mtu = cmp.Or(c.MTU, p.mtu, fastdp.DefaultMTU)
	if !c.NoTAP {
		p.mtu = min(p.mtu, MaxTAPMTU)
	}
	if err := host.CheckMTU6(p.mtu); c.IPv6 && err != nil {
		return p, err
	}

	// A real Host remembers its mode and its devices only in its stored state.
	remembers := p.previous != nil && slices.Contains(p.stored.Made, bridgePart(c.Bridge))
	p.mode = c.Mode
	if p.mode == "" && remembers && len(ports) > 0 && p.previous.mode != hostnet.ModeBridgedVXLAN && !c.NoTAP {
		p.mode = p.previous.mode
	}
	if err := m.chooseMode(&p, c); err != nil {
		return p, err
	}

	direct := p.mode == hostnet.ModeFastdp
	if p.previous != nil && !remembers && direct != (p.previous.mode == hostnet.ModeFastdp) {
		return p, fmt.Errorf("bridge %s: %w; %w", c.Bridge, device.ErrWrongKind, wiring.ErrLeftover)
	}
	if direct && hasMembers && c.Networks.IsValid() {
		return p, fmt.Errorf("isolate the attached members of named networks: %w", host.ErrBypassed)
	}
	return p, m.checkNames(c, p.mode)
}

// checkNames returns an error if a workload or another program has a device name that a mode needs.
func (m *Machine) checkNames(c hostnet.Config, mode hostnet.Mode) error {
	names := wiring.NamesFor(c.Bridge)
	needed := []string{names.TAP}
	switch {
	case mode == hostnet.ModeBridge && c.NoTAP:
		needed = []string{names.Inner, names.PacketPair}
	case mode == hostnet.ModeBridgedFastdp:
		needed = append(needed, names.Inner, names.DatapathPair, names.Datapath)
	case mode == hostnet.ModeBridgedVXLAN:
		needed = append(needed, names.Anchor, names.DatapathPair)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range needed {
		if l := m.own.links[name]; l != nil && (l.owner != c.Bridge || l.request != nil) {
			return fmt.Errorf("the network device %s exists already; remove or rename the device", name)
		}
	}
	return nil
}

// chooseMode checks p.mode, or chooses the best mode that the kernel supports if p.mode is empty.
func (m *Machine) chooseMode(p *plan, c hostnet.Config) error {
	errNoOpenVSwitch := fmt.Errorf("no Open vSwitch: %w", errors.ErrUnsupported)
	errNoVXLAN := fmt.Errorf("tunnels on a Linux bridge: %w", errors.ErrUnsupported)

	switch {
	case hasOpenVSwitch(p.mode) && m.cfg.NoOpenVSwitch:
		return fmt.Errorf("mode %s: %w", p.mode, errNoOpenVSwitch)

	case p.mode == hostnet.ModeBridgedVXLAN:
		if err := m.objectToVXLAN(c); err != nil {
			p.mode, p.fallback = hostnet.ModeBridge, err.Error()
		} else if m.cfg.NoVXLAN {
			return fmt.Errorf("mode %s: %w", p.mode, errNoVXLAN)
		}

	case p.mode != "":

	case c.NoTAP:
		p.mode = hostnet.ModeBridge

	case p.mtu >= MaxTAPMTU:
		p.mode, p.fallback = hostnet.ModeBridge, "the bridge's MTU is too large for kernel tunnels"

	case !m.cfg.NoOpenVSwitch:
		p.mode = hostnet.ModeBridgedFastdp

	default:
		p.mode = hostnet.ModeBridgedVXLAN
		err := m.objectToVXLAN(c)
		if m.cfg.NoVXLAN || p.mtu < minVXLANMTU || p.mtu > maxVXLANMTU {
			err = cmp.Or(err, errNoVXLAN)
		}
		if err != nil {
			p.mode, p.fallback = hostnet.ModeBridge, fmt.Sprintf("%v; %v", errNoOpenVSwitch, err)
		}
	}
	return nil
}

// objectToVXLAN is like [host.CheckVXLAN], which would probe the real kernel.
func (m *Machine) objectToVXLAN(c hostnet.Config) error {
	if c.CheckVXLAN != nil {
		if err := c.CheckVXLAN(); err != nil {
			return err
		}
	}
	if c.Peer.Encrypted && m.cfg.NoESP {
		return fmt.Errorf("kernel cannot encrypt tunnels: %w", errNoESP)
	}
	return nil
}
