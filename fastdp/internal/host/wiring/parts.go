package wiring

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/dnshold"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/internal/host/quota"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// Part is a device or a set of rules that a daemon creates on the host, except the interfaces of containers.
type Part struct{ Kind, Name string }

// Kinds of parts.
const (
	partBridge   = "bridge"
	partPair     = "veth pair" // named by its outer end
	partDatapath = "datapath"
	partFirewall = "firewall" // the rules for the bridge of that name
)

// linkKinds are the kernel's device types for the kinds of parts.
var linkKinds = map[string]string{partBridge: "bridge", partPair: "veth", partDatapath: "openvswitch"}

func (p Part) remove() error {
	switch p.Kind {
	case partBridge:
		return device.RemoveBridge(p.Name)
	case partPair:
		return device.RemovePair(p.Name)
	case partDatapath:
		return removeDatapath(p.Name)
	case partFirewall:
		return RemoveRules(p.Name)
	}
	return fmt.Errorf("remove %s: unknown kind of device %q", p.Name, p.Kind)
}

// RemoveRules removes all filters for a bridge. It is no error if there are none.
func RemoveRules(bridge string) error {
	return errors.Join(firewall.Remove(bridge), gate.Remove(bridge), dnshold.Remove(bridge), quota.Remove(bridge), guest.RemoveGateways(bridge))
}

// Wiring lists the parts that daemons have created on this host and not removed. It is in the state file, so that a daemon can
// remove the parts of previous runs, and none of other programs.
type Wiring struct {
	Mode Mode // of the previous run
	Made []Part
	MTU  int `json:",omitempty"` // of the bridge, if a daemon took it over from Weave Net
}

// wanted returns the parts of a mode, without the veth pair for a packet socket, which is added later if necessary.
func (m Mode) wanted(bridge string) []Part {
	firewall, devices := Part{partFirewall, bridge}, namesFor(bridge)
	switch m {
	case ModeDirect:
		return []Part{{partDatapath, bridge}, firewall}
	case ModeBridged:
		return []Part{{partBridge, bridge}, {partPair, devices.dpOuter}, {partDatapath, devices.datapath}, firewall}
	case ModeVXLAN:
		return []Part{{partBridge, bridge}, {partPair, devices.anchor}, firewall}
	default:
		return []Part{{partBridge, bridge}, {partPair, devices.outer}, firewall}
	}
}

// leftovers returns the parts that exist but are not wanted, in the order of removal.
func leftovers(made, wanted []Part) (out []Part) {
	for _, p := range slices.Backward(made) {
		if !slices.Contains(wanted, p) {
			out = append(out, p)
		}
	}
	return firewallsLast(out)
}

// firewallsLast moves the firewalls to the end of a list of parts to remove, because they guard the tunnels.
func firewallsLast(parts []Part) (sorted []Part) {
	var firewalls []Part
	for _, p := range parts {
		if p.Kind == partFirewall {
			firewalls = append(firewalls, p)
		} else {
			sorted = append(sorted, p)
		}
	}
	return append(sorted, firewalls...)
}

// errPorts means that a bridge cannot be removed because other programs use it.
var errPorts = errors.New("it has ports of other programs")

// convert removes the parts of a previous run in another mode, or with another bridge, that this run does not need. The
// Reconciler then connects attached containers to the new parts.
func (b *Bridge) convert(links Links) error {
	made := b.wiring.Made
	if b.made(links, links.ByName[b.devices.anchor]) && !slices.Contains(made, b.anchor()) { // the state file was lost
		made = append(slices.Clip(made), b.anchor())
	}
	for _, p := range leftovers(made, append(b.Mode.wanted(b.Name), b.sentinel())) {
		err := b.removePart(p)
		if err != nil && (p.Name == b.Name || !errors.Is(err, errPorts)) {
			return fmt.Errorf("remove %s %s of a previous run in mode %s: %w", p.Kind, p.Name, b.wiring.Mode, err)
		}
	}

	if b.wiring.Mode == b.Mode.stored() {
		return nil
	}
	b.wiring.Mode = b.Mode.stored()
	return b.save(b.wiring)
}

// sentinel returns the device that package tchook creates when it first needs tcx, and removes with the firewall.
// Release 0.9 lists it in the state file. It must not be taken for a leftover there, because the tcx programs stop
// filtering without it.
func (b *Bridge) sentinel() Part { return Part{partPair, tchook.Sentinel(b.Name)} }

// record must be called before a part is created or adopted. It stores new parts, so that they can be removed even after a crash.
// Existing parts that are neither stored nor marked belong to other programs.
func (b *Bridge) record(p Part) error {
	if slices.Contains(b.wiring.Made, p) {
		return nil
	}
	links, err := ReadLinks()
	if err != nil {
		return err
	}
	if l, exists := links.ByName[p.Name]; exists && p.Kind != partFirewall && !b.made(links, l) {
		return nil
	}
	b.wiring.Made = append(b.wiring.Made, p)
	return b.save(b.wiring)
}

// removePart removes a part, unless it now belongs to another daemon. The error wraps errPorts if a bridge is still in use.
func (b *Bridge) removePart(p Part) error {
	if p.Kind == partPair && !p.isAnchor() && !slices.Contains(b.wiring.Made, p) {
		if _, err := device.Lookup(p.Name); errors.Is(err, device.ErrNoDevice) {
			return nil // the usual case at a start, which need not list all devices
		}
	}
	links, err := ReadLinks()
	if err != nil {
		return err
	}
	owner, _ := links.ByName[p.Name].Made()
	if p.Kind == partFirewall {
		owner = p.Name
	}
	if owner == "" || owner == b.Name || !bridgeLocked(owner) {
		if ports := b.otherPorts(links, p.Name); p.Kind == partBridge && ports != "" {
			return fmt.Errorf("%w: %s", errPorts, ports)
		}
		if p.isAnchor() {
			if err := removeVXLAN(cmp.Or(owner, b.Name)); err != nil {
				return err
			}
		}
		if err := p.remove(); err != nil {
			return err
		}
		b.gone = b.gone || p == Part{partDatapath, b.Datapath} || p == Part{partPair, b.Datapath}
	}
	if !slices.Contains(b.wiring.Made, p) {
		return nil
	}
	b.wiring.Made = slices.DeleteFunc(slices.Clone(b.wiring.Made), func(q Part) bool { return q == p })
	return b.save(b.wiring)
}

// removeAll removes all parts created by daemons, in reverse order. A bridge with ports of other programs stays.
func (b *Bridge) removeAll() error {
	var errs []error
	for _, p := range leftovers(b.wiring.Made, nil) {
		if err := b.removePart(p); !errors.Is(err, errPorts) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
