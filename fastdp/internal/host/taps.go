package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// This file handles the TAP devices of other programs. A hypervisor may delete a device at any time,
// and create another device with the same name. Only Attach can tell us that the same guest is behind
// the new device, so the port's record never connects that device by itself.

// CheckExisting returns an error unless an attachment could take the existing device with a name. It changes nothing.
func (h *Host) CheckExisting(port string) error {
	return h.checkExisting(device.Attachment{HostName: port, Bridge: h.bridge.Name, Owner: h.bridge.Name}, netip.Prefix{})
}

// checkExisting is like CheckExisting, but also checks the MAC address. It must precede the port's
// rules, which would apply to any device with the name.
func (h *Host) checkExisting(a device.Attachment, network netip.Prefix) error {
	if err := CheckExistingRequest(a, h.cfg.Networks, network); err != nil {
		return err
	}
	return device.CheckExisting(a)
}

// CheckExistingRequest checks the name and the MAC address of an attachment with an existing device, without
// looking at that device. all is the range of the named networks.
func CheckExistingRequest(a device.Attachment, all, network netip.Prefix) error {
	// The rules recognize these ports by their names, and trust them.
	if checks.IsUplink(a.HostName) || strings.HasPrefix(a.HostName, netmac.HostPortPrefix) {
		return fmt.Errorf("attach TAP device %s: the name is reserved; rename the device", a.HostName)
	}

	// A container gets another MAC address if it needs one, but only its hypervisor can change a guest's address.
	if network.IsValid() && a.MAC != nil {
		needed, err := netmac.Choose(all, network, a.Addresses, nil)
		if err == nil && !bytes.Equal(a.MAC, needed) {
			return fmt.Errorf("attach TAP device %s: in a named network, the IP address %s requires the MAC address %s; configure that address in the hypervisor",
				a.HostName, netmac.Addr(needed), needed)
		}
	}
	return nil
}

// isUnmarked reports whether a device with a port's name lacks the alias that the port's own device has.
// Hypervisors choose the names of existing devices, and may reuse a name for a device of any kind.
func (s linkSettings) isUnmarked(l device.Link) bool {
	needsAlias := l.Kind == "tuntap" || s.existing
	return needsAlias && l.Guest() == nil
}

// isForeign reports whether a device with a port's name is not the device that was attached. The index
// identifies our device if another program has overwritten its alias.
func (s linkSettings) isForeign(l device.Link) bool { return s.isUnmarked(l) && l.Index != s.index }

func canBePort(l device.Link) bool { return l.Kind == "veth" || l.Kind == "tuntap" }

// existsIn is like hasDevice for a snapshot.
func (s linkSettings) existsIn(links wiring.Links, port string) bool {
	l := links.ByName[port]
	return canBePort(l) && !s.isForeign(l)
}

// hasDevice reports whether a port's own device exists.
func (s linkSettings) hasDevice(port string) (bool, error) {
	l, err := device.Lookup(port)
	if errors.Is(err, device.ErrNoDevice) {
		return false, nil
	}
	return err == nil && !s.isForeign(l), err
}

// evict disconnects a device that has the name of a locked port, but lacks our alias. The port's rules
// are that device's only protection, and they end with the record. evict leaves the device alone if it is not
// connected to our bridge.
func (h *Host) evict(ctx context.Context, p *port) (done []string, err error) {
	l, err := device.Lookup(p.name)
	if errors.Is(err, device.ErrNoDevice) {
		return nil, nil
	}
	if err != nil || !p.link.isUnmarked(l) {
		return nil, err
	}

	if p.joined {
		if err := h.ports.leave(ctx, p); err != nil {
			return nil, err
		}
	}

	bridge, err := device.Lookup(h.bridge.Name)
	if err != nil && !errors.Is(err, device.ErrNoDevice) {
		return nil, err
	}
	if l.Master != 0 && l.Master == bridge.Index {
		if err := device.Disconnect(l); err != nil {
			return nil, err
		}
		done = []string{"recreated device disconnected until it is attached again"}
	}

	return done, h.gate.Unprotect(l.Name, l.Index)
}

// removeDevice deletes the device of a locked port, or releases it if another program has created it.
func (h *Host) removeDevice(ctx context.Context, p *port, existing bool) error {
	if p.link.wanted {
		if _, err := h.evict(ctx, p); err != nil {
			return err
		}
	}

	err := h.ports.leave(ctx, p)
	if existing {
		return errors.Join(err, device.ReleaseTAP(p.name, h.gate.Unprotect))
	}
	return errors.Join(err, device.RemovePort(p.name, h.gate.Unprotect))
}
