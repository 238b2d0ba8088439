package gate

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf/asm"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// This file keeps the tc filters of the ports. No firewall tool removes them, and they stay when the process exits.

// Filter gives a device its tc filters, and reports whether it had to undo a change by another program. A device
// without a record is the bridge or a port of another program, and is in the default network.
//
// If the device cannot have the filters, Filter fails only for DHCP and for access rules. See [Keeper.Gaps] for the rest.
func (k *Keeper) Filter(name string, index int) (repaired bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.port(name)
	repaired, err = k.setChecks(p, index)
	if err == nil && p.TAP {
		reclamped := k.setClamp(p, index)
		repaired = repaired || reclamped
	}
	// Until all sources have loaded their lists, a seal of the previous run may be for a list that the record lacks.
	loaded := len(k.sources) > 0 && !slices.ContainsFunc(k.sources, func(s *Source) bool { return !s.loaded })
	if err != nil || p.mayBeSealed && !loaded {
		return repaired, err
	}
	resealed, err := k.setSeal(p, index)
	return repaired || resealed, err
}

// SetPeerGuard replaces the PeerGuard, and reports whether it has changed. The caller must then call Filter for the
// bridge and the host's interfaces.
func (k *Keeper) SetPeerGuard(g PeerGuard) (changed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()

	changed = g.Port != k.peerGuard.Port || !slices.Equal(g.Own, k.peerGuard.Own)
	k.peerGuard = g
	return changed
}

// Filtered reports whether the Keeper has given a device any filter.
func (k *Keeper) Filtered(index int) bool { return k.hooks.Has(index) }

// Unfilter removes the filters from a device that has left the bridge.
func (k *Keeper) Unfilter(name string, index int) error {
	_, err := k.hooks.SetChecks(tchook.Port{Name: name, Index: index}, nil, nil)
	return err
}

// Unprotect is like Unfilter, but also removes the seal and the clamp. Use it for a device that
// outlasts its attachment, after that device has left the bridge.
func (k *Keeper) Unprotect(name string, index int) error { return k.hooks.Clear(name, index) }

// filter applies a record that a source has changed, unless the device has disappeared.
func (k *Keeper) filter(p Port) error {
	if !p.Attached {
		return nil
	}
	link, err := device.Lookup(p.Name)
	if errors.Is(err, device.ErrNoDevice) {
		return nil
	}
	if err == nil {
		_, err = k.setChecks(p, link.Index)
	}
	if err == nil {
		_, err = k.setSeal(p, link.Index)
	}
	return err
}

// refilter sets the stateless checks of the bridge and all its ports.
func (k *Keeper) refilter() error {
	links, err := device.Links()
	bridge := slices.IndexFunc(links, func(l device.Link) bool { return l.Name == k.cfg.Bridge })
	for i, l := range links {
		if bridge >= 0 && (i == bridge || l.Master == links[bridge].Index && !checks.IsUplink(l.Name)) {
			_, failed := k.setChecks(k.port(l.Name), l.Index)
			err = errors.Join(err, failed)
		}
	}
	return err
}

// backstopped returns the demands that a port's tc filters must meet. Access rules never go without them.
func (k *Keeper) backstopped(p Port) Restriction {
	if k.cfg.NoBackstop {
		return p.Lists[AccessRules]
	}
	return p.restriction()
}

// filtered returns the stateless checks that a port's device has in tc.
func (k *Keeper) filtered(p Port, index int) checks.Port {
	c, demands := p.facts(), k.backstopped(p)
	c.DHCP = p.DHCP
	c.Spoof = demands.Sent && p.MAC != nil // the seal relies on the guard
	if k.cfg.NoBackstop {
		return c
	}
	host := k.guarded(p)
	c.RA = host.RA
	c.Spoof = host.Spoof || demands.guarded() && p.MAC != nil
	if !c.Spoof {
		c.AddressRanges = host.AddressRanges
	}
	if !demands.guarded() {
		c.Declared = host.Declared
	}
	c.PinMAC = p.PinMAC && p.Network.IsValid()
	c.IsBridge = p.Name == k.cfg.Bridge
	c.Unexposed = c.IsHost && !p.Exposed
	if c.IsBridge || c.IsHost {
		c.PeerPort = k.peerGuard.Port
		c.Exposed = k.peerGuard.Own
	}
	if k.networksExist || p.Network.IsValid() || k.lingers(p, index, c) {
		c.Range = k.isolated
	}
	return c
}

// placeByDefault returns the placement for a port whose caller has not announced an ingress qdisc.
// Hypervisors add that qdisc to limit a guest's bandwidth, so a TAP device leaves room for it where
// the kernel has tcx. On other kernels, the protection takes precedence.
func placeByDefault(p Port) tchook.Placement {
	if p.TAP {
		return tchook.PreferTCX
	}
	return tchook.Anywhere
}

// placeChecks returns the placement of a port's checks c.
func placeChecks(p Port, c checks.Port) tchook.Placement {
	switch {
	case !p.IngressQdisc:
		return placeByDefault(p)
	case c.DHCP, c.Range.IsValid(), p.Lists[AccessRules].listed():
		return tchook.PreferTCX
	}
	return tchook.OnlyTCX // the guards alone must not keep a container with a bandwidth limit from starting
}

// placeSeal returns the placement of a port's seal.
func placeSeal(p Port) tchook.Placement {
	switch {
	case !p.Lists[AccessRules].listed():
		// The next run would take a filter for the seal of a lost access list; see [tchook.Sealed].
		return tchook.OnlyTCX
	case p.IngressQdisc:
		return tchook.PreferTCX
	}
	return placeByDefault(p)
}

func (k *Keeper) setChecks(p Port, index int) (repaired bool, err error) {
	c := k.filtered(p, index)
	port := tchook.Port{Name: p.Name, Index: index, Placement: placeChecks(p, c), Origin: fmt.Sprint(c)}
	port.Counted = c.IsGuarded()
	port.Isolated = c.Range.IsValid()
	if k.hooks.HasChecks(port) { // otherwise the sweeps of an idle host would mostly compile
		return false, nil
	}

	repaired, err = k.hooks.SetChecks(port, tcchecks.Sent(c), tcchecks.Received(c))
	switch {
	case err != nil && !tchook.IsGap(err):
		return repaired, err
	case err != nil && p.DHCP:
		return repaired, fmt.Errorf("DHCP needs tc filters: %w (%w)", err, errors.ErrUnsupported)
	}
	return repaired, k.setUnfiltered(p.Name, err != nil || k.cfg.NoBackstop)
}

// setClamp clamps the TCP MSS on the port of a virtual machine. A failure is only logged, because
// a guest with the right MTU works without the clamp.
func (k *Keeper) setClamp(p Port, index int) (repaired bool) {
	port := tchook.Port{Name: p.Name, Index: index, Placement: placeByDefault(p)}
	if p.IngressQdisc {
		port.Placement = tchook.OnlyTCX
	}
	repaired, err := k.hooks.SetClamp(port, tcchecks.Clamp(k.cfg.MTU))
	if err != nil && !k.warnedOfClamp {
		k.warnedOfClamp = true
		k.cfg.Log.Warn("cannot clamp the TCP MSS; virtual machines must set their MTU", "mtu", k.cfg.MTU, "err", err)
	}
	return repaired
}

// setSeal seals the directions of a port that have a list, and unseals the other directions.
func (k *Keeper) setSeal(p Port, index int) (repaired bool, err error) {
	demands := k.backstopped(p)
	if demands.Lost || !demands.listed() && !p.mayBeSealed {
		return false, nil
	}
	var sent, received asm.Instructions
	if demands.Sent {
		sent = tcchecks.SealSent()
	}
	if demands.Received {
		received = tcchecks.SealReceived()
	}
	port := tchook.Port{Name: p.Name, Index: index, Placement: placeSeal(p)}
	port.Counted = true // the seal may move the checks to tcx
	repaired, err = k.hooks.SetSeal(port, sent, received)
	if current := k.port(p.Name); current.Attached {
		current.mayBeSealed = demands.listed() || err != nil
		k.put(current)
	}
	// Policies work without a seal. Access rules promise to fail closed.
	required := p.Lists[AccessRules].listed() && errors.Is(err, errors.ErrUnsupported)
	if err == nil || tchook.IsGap(err) && !required {
		return repaired, nil
	}
	return repaired, fmt.Errorf("seal %w", err)
}
