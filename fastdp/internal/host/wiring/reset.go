package wiring

import (
	"errors"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Reset removes the parts of stopped daemons for a bridge, and the firewall rules of Weave Net for the default bridge. w are the
// parts in the state file. Reset calls save when it has removed one.
func Reset(bridge string, links Links, w Wiring, save func(Wiring) error) error {
	_, err := device.PinRoutes(bridge, nil, nil)
	errs := []error{err, removeVXLAN(bridge)} // the rules of the tunnels may have outlasted the anchor
	b := &Bridge{Name: bridge, devices: namesFor(bridge), wiring: w, save: save, ports: func() []string { return nil }}
	for _, p := range b.leftBy(links) {
		err := b.removePart(p)
		l := links.ByName[p.Name]
		if errors.Is(err, errPorts) && (b.made(links, l) || links.ofWeaveNet(l)) { // the ports of other programs stay, without the bridge
			err = p.remove()
		}
		errs = append(errs, err)
	}
	if bridge == DefaultBridge {
		_, err := firewall.RemoveWeaveNetRules(bridge)
		errs = append(errs, err, endWeaveNetEncryption(false))
	}
	return errors.Join(errs...)
}

// leftBy returns the parts that daemons have created for a bridge, also if they are not in the state file, in the order of
// removal.
func (b *Bridge) leftBy(links Links) []Part {
	parts := leftovers(b.wiring.Made, nil)
	for _, p := range []Part{
		{partFirewall, b.Name}, {partDatapath, b.Name}, {partDatapath, b.devices.datapath},
		{partPair, b.devices.inner}, b.anchor(), {partBridge, b.Name},
	} {
		l := links.ByName[p.Name]
		ours := b.made(links, l) || links.ofWeaveNet(l) || b.Name == DefaultBridge && p.Kind != partPair
		if p.Kind == partFirewall || l.Kind == linkKinds[p.Kind] && ours {
			parts = append(parts, p)
		}
	}
	return firewallsLast(parts)
}
