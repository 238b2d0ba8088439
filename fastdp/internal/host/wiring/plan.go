package wiring

import (
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Plan returns the mode and the MTU that [Bridge.Open] would use, or the reason why it would refuse
// the configuration. It changes nothing on the host.
func Plan(c Config, links Links) (mode Mode, mtu int, err error) {
	var b Bridge
	err = b.plan(c, links)
	return b.Mode, b.MTU, err
}

// plan initializes b, and chooses its mode and its MTU. It changes nothing on the host, so every
// refusal that can be foreseen belongs here.
func (b *Bridge) plan(c Config, links Links) error {
	*b = Bridge{
		Name:       c.Name,
		Mode:       c.Mode,
		mac:        c.MAC,
		devices:    namesFor(c.Name),
		wiring:     c.Wiring,
		save:       c.Save,
		ports:      c.Ports,
		files:      c.Files,
		noSnooping: c.NoSnooping,
		firewall:   func() (none firewall.Rules) { return none },
	}
	if b.Mode == "" && c.InUse {
		b.Mode = b.resumableMode(c.NoTAP)
	}
	if err := b.checkOwners(links); err != nil {
		return err
	}

	b.chooseMTU(c, links)
	if b.Mode == "" {
		b.choose(c.NoTAP, links)
	}

	switch {
	case c.Mode == "" && b.Mode == ModeBridge:
		b.considerVXLAN(c, links)
	case b.Mode == ModeVXLAN:
		if err := b.checkVXLAN(c, links); err != nil {
			return err
		}
	case c.Mode.hasDatapath():
		if err := checkDatapath(); err != nil {
			return fmt.Errorf("mode %s: %w", c.Mode, err)
		}
	}

	return b.checkKind(links)
}

// hasDatapath reports whether a mode uses Open vSwitch.
func (m Mode) hasDatapath() bool { return m == ModeBridged || m == ModeDirect }

// resumableMode returns the mode of the previous run, or "" if this run cannot use that mode.
func (b *Bridge) resumableMode(noTAP bool) Mode {
	mode := b.wiring.Mode
	if mode == ModeBridged && noTAP { // that mode needs a TAP device
		return ""
	}

	// A run may have stored the mode and then failed. Without Open vSwitch there is no datapath
	// that containers could depend on.
	if mode.hasDatapath() {
		if _, missing := errors.AsType[*prereq.Finding](checkOpenVSwitch()); missing {
			return ""
		}
	}
	return mode
}

// checkKind returns an error if the device with the bridge's name does not suit the mode, and is
// not a part that convert would remove.
func (b *Bridge) checkKind(links Links) error {
	l, exists := links.ByName[b.Name]
	kind := partBridge
	if b.Mode == ModeDirect {
		kind = partDatapath
	}
	if !exists || l.Kind == linkKinds[kind] {
		return nil
	}

	isPart := func(p Part) bool { return p.Name == b.Name && linkKinds[p.Kind] == l.Kind }
	if slices.ContainsFunc(b.wiring.Made, isPart) {
		return nil
	}
	return fmt.Errorf("%s %s: %w; %w", kind, b.Name, device.ErrWrongKind, ErrLeftover)
}
