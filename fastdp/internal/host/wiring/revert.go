package wiring

import (
	"errors"
	"fmt"
)

// RevertOnClose makes Close restore the mode and the MTU that the host had before Open, if Open has
// changed the mode. Call it when a start fails, so that the next start does not inherit the new mode.
//
// If the change has replaced the bridge itself, as it does to and from ModeDirect, the containers stay
// disconnected until the next start, which protects their ports first.
func (b *Bridge) RevertOnClose() { b.reverting = true }

// modeOfDevices returns the mode that the existing devices belong to, or "" if there is no bridge.
func (b *Bridge) modeOfDevices(links Links) Mode {
	switch kind := links.ByName[b.Name].Kind; {
	case kind == linkKinds[partDatapath]:
		return ModeDirect
	case kind != linkKinds[partBridge]:
		return ""
	case links.Veth(b.devices.anchor):
		return ModeVXLAN
	case links.Veth(b.devices.dpOuter) && links.ByName[b.devices.datapath].Kind == linkKinds[partDatapath]:
		return ModeBridged
	}
	return ModeBridge
}

// previousConfig returns a configuration for the existing devices, or nil unless c changes their mode.
func (b *Bridge) previousConfig(c Config, links Links) *Config {
	mode := b.modeOfDevices(links)
	if c.Mode == "" || mode == "" || mode == b.Mode {
		return nil
	}

	c.Mode = mode
	c.MTU = links.ByName[b.Name].MTU
	c.NoTAP = mode == ModeBridge && links.Veth(b.devices.outer)
	c.CheckVXLAN = func() error { return nil } // the objection would be to the new settings
	c.Files = nil
	return &c
}

// revert converts the devices back to the mode that they had before Open. The port must not be open.
func (b *Bridge) revert() error {
	if b.previous == nil {
		return nil
	}
	if err := b.restore(*b.previous); err != nil {
		return fmt.Errorf("restore mode %s: %w", b.previous.Mode, err)
	}
	return nil
}

func (b *Bridge) restore(c Config) error {
	// A kept TAP device would block the name.
	b.files.Drop(b.portEntry+"tap", b.portEntry+"packet")

	links, err := ReadLinks()
	if err != nil {
		return err
	}
	stored := c.Wiring
	c.Wiring = b.wiring

	var old Bridge
	if err := old.plan(c, links); err != nil {
		return err
	}
	old.host = NewReconciler(b.host.log)
	old.Port = newLivePort(old.host.Poke)
	old.watchSplitters()

	// The new mode may have removed the pair by which the bridge was recognized as Weave Net's.
	old.own = b.own

	err = old.convert(links)
	if err == nil {
		err = old.open(c.NoTAP)
	}

	b.wiring = old.wiring
	b.wiring.Mode = stored.Mode
	b.wiring.MTU = stored.MTU
	return errors.Join(err, old.closePort(), b.save(b.wiring))
}
