package wiring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/kernel/device"
)

var (
	// ErrInUse means that another program has the name of the bridge.
	ErrInUse = errors.New("the name is in use")
	// ErrLeftover means that a device of another type has a name that the bridge needs.
	ErrLeftover = errors.New("a run in another mode may have left it behind")
)

// Lock ensures that only one daemon uses a bridge. The lock is an abstract Unix socket. The names of these are unique
// within a network namespace, and the kernel removes them when the process ends.
func Lock(bridge string) (io.Closer, error) {
	lock, err := net.Listen("unix", "@overweave/"+bridge)
	if err != nil {
		return nil, fmt.Errorf("lock bridge %s: %w by another daemon (%w)", bridge, ErrInUse, err)
	}
	return lock, nil
}

// bridgeLocked reports whether a daemon uses a bridge.
func bridgeLocked(bridge string) bool {
	lock, err := Lock(bridge)
	if err == nil {
		_ = lock.Close()
	}
	return err != nil
}

// made reports whether a daemon for this bridge created a device. It checks the alias, or else the stored list,
// because a device that has existed since the first releases has no alias.
func (b *Bridge) made(links Links, l device.Link) bool {
	if owner, _ := l.Made(); owner != "" {
		return owner == b.Name
	}
	return slices.ContainsFunc(b.wiring.Made, func(p Part) bool {
		return linkKinds[p.Kind] == l.Kind && (p.Name == l.Name || p.Kind == partPair && p.Name == links.ByIndex[l.Peer].Name)
	})
}

// checkOwners returns an error if a device of another program has a name that this daemon needs. It also determines the owner of
// the bridge.
func (b *Bridge) checkOwners(links Links) error {
	for _, name := range []string{b.devices.tap, b.devices.inner, b.devices.outer, b.devices.dpOuter, b.devices.anchor} {
		if l, exists := links.ByName[name]; exists && !b.made(links, l) && !links.ofWeaveNet(l) {
			return fmt.Errorf("the network device %s was made by another program, or another daemon uses it; stop that program or rename the device", name)
		}
	}
	l, exists := links.ByName[b.Name]
	b.Adopted = exists && b.made(links, l)
	b.own = !exists || b.Adopted || slices.ContainsFunc(links.Ports(b.Name), links.ofWeaveNet)
	if b.Mode == ModeDirect && !b.own && b.Name != DefaultBridge {
		return fmt.Errorf("datapath %s: %w by another program", b.Name, ErrInUse)
	}
	return nil
}

// restoreNames restores the names of renamed devices. It removes a renamed bridge if there is another one already, made by a task that
// missed the first. Its ports return to the other one.
func (b *Bridge) restoreNames(context.Context) (done device.Changes, err error) {
	links, err := b.host.Select()
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, l := range links.ByIndex {
		owner, name := l.Made()
		if owner != b.Name || name == l.Name {
			continue
		}
		what, restore := "renamed to "+name, func() error { return device.Rename(l.Name, name) }
		if _, taken := links.ByName[name]; taken {
			if name != b.Name || l.Kind != linkKinds[partBridge] {
				continue
			}
			what, restore = "removed", func() error { return device.RemoveBridge(l.Name) }
		}
		err := restore()
		if err == nil {
			done = append(done, l.Name+" "+what)
		}
		errs = append(errs, err)
	}
	return done, errors.Join(errs...)
}

// modeOfWeaveNet returns the mode in which Weave Net uses the bridge, "" if it does not: section 9.1 of
// docs/protocol/weavenet-overlay.md. The daemon keeps this mode, so that containers stay connected, and because the MTU of the
// bridge may be too large for tunnels of the kernel.
func (b *Bridge) modeOfWeaveNet(links Links) Mode {
	switch bridge := links.ByName[b.Name]; {
	case b.Name != DefaultBridge || b.wiring.Mode != "": // not the bridge of Weave Net, or already taken over by a daemon
		return ""
	case bridge.Kind == linkKinds[partDatapath]:
		return ModeDirect
	case !slices.ContainsFunc(links.Ports(b.Name), links.ofWeaveNet):
		return ""
	case links.ByName[b.devices.datapath].Kind == linkKinds[partDatapath]:
		return ModeBridged
	}
	return ModeBridge
}

// chooseMTU sets the configured MTU, else that of the bridge if a daemon created it. Open connections of containers depend on
// that MTU, and so do the other hosts of a cluster of Weave Net. A bridge that is down may be of a daemon that was killed before it had
// set the MTU.
func (b *Bridge) chooseMTU(c Config, links Links) {
	has := 0
	if bridge := links.ByName[b.Name]; b.own && bridge.Up {
		has = bridge.MTU
	}
	switch {
	case c.MTU != 0:
		b.wiring.MTU = 0
	case b.modeOfWeaveNet(links) != "":
		b.wiring.MTU = has
	}
	b.MTU = cmp.Or(c.MTU, has, b.wiring.MTU, defaultMTU)
	if !c.NoTAP {
		b.MTU = min(b.MTU, maxTAPMTU)
	}
}

// PortMTU returns the MTU for ports of the bridge. The MTU of another program's bridge is not changed. Unless it was set
// explicitly, the kernel uses the smallest MTU of the ports.
func (b *Bridge) PortMTU(links Links) int {
	if b.own {
		return b.MTU
	}
	mtu := 0
	for _, l := range links.Ports(b.Name) {
		if owner, _ := l.Made(); owner != b.Name && (mtu == 0 || l.MTU < mtu) {
			mtu = l.MTU
		}
	}
	if mtu == 0 {
		mtu = links.ByName[b.Name].MTU
	}
	return mtu
}

// ReadPortMTU returns the same as PortMTU. It reads the devices of the host only if necessary.
func (b *Bridge) ReadPortMTU() (int, error) {
	if b.own {
		return b.MTU, nil
	}
	links, err := b.host.Links()
	return b.PortMTU(links), err
}

// otherPorts returns the names of the bridge's ports that belong neither to attached containers nor to the switch.
func (b *Bridge) otherPorts(links Links, bridge string) string {
	d := namesFor(bridge)
	known := []string{d.tap, d.inner, d.outer, d.dpOuter}
	known = append(known, b.ports()...)
	var names []string
	for _, l := range links.Ports(bridge) {
		if !slices.Contains(known, l.Name) {
			names = append(names, l.Name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
