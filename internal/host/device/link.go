package device

import (
	"fmt"
	"net"

	released "github.com/overweave/overweave/internal/device"
)

// Link describes the present state of a network device of this host.
type Link = released.Link

// Changes describes the changes that a call has made on the host, for the log.
type Changes = released.Changes

const (
	created     = released.Created
	aliasPrefix = released.AliasPrefix
)

// Settings are the settings of an existing device, which is also brought up. Zero values leave a setting unchanged.
type Settings struct {
	Name string
	// Index, if not 0, is the index of the device. Another device with the same name counts as missing.
	Index int
	// Bridge is the name of the bridge whose port the device is.
	Bridge string
	// Hairpin lets frames leave by the port on which they came. It is set when the device becomes a port.
	Hairpin bool
	// Uplink marks the port that leads to other hosts, which receives all multicast groups. It is
	// set when the device becomes a port.
	Uplink bool
	// Free means that the device is not a port of any bridge.
	Free bool
	// Down keeps the device down, so that it passes no frames.
	Down bool
	// MTU is the MTU in bytes. A TAP device gets its maximum MTU if that is lower.
	MTU int
	MAC net.HardwareAddr
	// Owner is the bridge of the overlay for which the device was created; see [Link.Made].
	Owner string
	// Guest is the MAC address of the virtual machine behind a TAP device; see [Link.Guest].
	Guest net.HardwareAddr
}

// aliasOf returns the alias for a device of a bridge's overlay, which `ip link` shows. It identifies the device even after it was
// renamed. Without an owner it is empty.
func aliasOf(owner, name string) string {
	if owner == "" {
		return ""
	}
	return fmt.Sprintf("%s %s %s", aliasPrefix, owner, name)
}

// guestAlias is like aliasOf, but appends the MAC address of a virtual machine unless it is nil. The
// kernel does not know that address, so the alias preserves it across restarts.
func guestAlias(owner, name string, guest net.HardwareAddr) string {
	if owner == "" || guest == nil {
		return aliasOf(owner, name)
	}
	return aliasOf(owner, name) + " " + guest.String()
}
