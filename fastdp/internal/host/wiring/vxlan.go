package wiring

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/kernel/device"
)

// The state file has no mode of its own for ModeVXLAN. It stores ModeBridge, and lists the anchor among
// the parts. The anchor is a veth pair on which the VXLAN devices depend, so they disappear with it,
// together with their static FDB entries.

const (
	anchorPrefix = "vethwe-v"

	// The MTUs that fastdp and a VXLAN device over IPv6 accept.
	minVXLANMTU = 576
	maxVXLANMTU = 65535 - 70
)

func (b *Bridge) anchor() Part { return Part{partPair, b.devices.anchor} }

func (p Part) isAnchor() bool { return p.Kind == partPair && strings.HasPrefix(p.Name, anchorPrefix) }

// stored returns the mode for the state file.
func (m Mode) stored() Mode {
	if m == ModeVXLAN {
		return ModeBridge
	}
	return m
}

// considerVXLAN replaces ModeBridge, which was not configured, with ModeVXLAN if that is possible.
// Containers need not be reconnected for that.
func (b *Bridge) considerVXLAN(c Config, links Links) {
	if c.CheckVXLAN == nil || c.NoTAP || !b.own || b.modeOfWeaveNet(links) != "" || b.MTU < minVXLANMTU || b.MTU > maxVXLANMTU {
		return
	}
	inUse := links.Veth(b.devices.anchor)
	if !inUse && checkOpenVSwitch() == nil {
		return // a previous run did not want the kernel to forward frames
	}
	err := checkTAP()
	if err == nil {
		err = c.CheckVXLAN()
	}
	if err == nil && !inUse {
		err = fastdp.ProbeBridge()
	}
	switch {
	case err == nil:
		b.Mode, b.Note = ModeVXLAN, ""
	case b.Note == "" || b.Note == err.Error():
		b.Note = err.Error()
	default:
		b.Note += "; " + err.Error()
	}
}

// checkVXLAN handles a configured ModeVXLAN. The caller's objection is no error, because it may be
// that the kernel cannot encrypt, and then all modes fall back to user space.
func (b *Bridge) checkVXLAN(c Config, links Links) error {
	if c.CheckVXLAN == nil {
		return fmt.Errorf("mode %s: %w", ModeVXLAN, errors.ErrUnsupported)
	}
	if err := c.CheckVXLAN(); err != nil {
		b.Mode, b.Note = ModeBridge, err.Error()
		return nil
	}
	if links.Veth(b.devices.anchor) {
		return nil
	}
	return fastdp.ProbeBridge()
}

// openVXLAN creates the anchor and the TAP device. Package fastdp creates the VXLAN devices.
func (b *Bridge) openVXLAN() error {
	if err := b.removePart(Part{partPair, b.devices.inner}); err != nil { // of another mode, or of Weave Net
		return err
	}
	b.Datapath, b.Kind = b.devices.anchor, "tap"
	err := b.keep(b.anchor(), func(context.Context) (device.Changes, error) {
		return device.EnsureAnchor(b.devices.anchor, b.devices.dpOuter, b.Name)
	})
	if err != nil {
		return err
	}
	return b.keepTAP(b.Name)
}

// removeVXLAN removes the tunnels of a bridge in ModeVXLAN, and then their encryption.
func removeVXLAN(bridge string) error {
	ports, err := fastdp.RemoveBridgeTunnels(bridge)
	if err != nil {
		return err
	}
	return ResetEncryption(ports...)
}
