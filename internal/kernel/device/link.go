package device

import (
	"fmt"
	"net"
	"strings"
)

// Link describes the present state of a network device of this host.
type Link struct {
	Name  string
	Kind  string // bridge, veth, tuntap, openvswitch, ...
	Alias string
	MAC   net.HardwareAddr
	MTU   int // in bytes
	Up    bool

	Index  int
	Master int // index of the bridge or datapath whose port it is, or 0
	Peer   int // index of the other end of a veth pair, in the network namespace of that end
	// PeerNetNS is the ID under which this host knows the namespace of that end, or -1 if both ends
	// are on this host.
	PeerNetNS int
}

// AliasPrefix is the first word in the aliases of our devices. The owner and the original name follow, and
// for a TAP device the guest's MAC address.
const AliasPrefix = "overweave"

// Guest returns the MAC address of the virtual machine behind a TAP device that we have created or taken, and
// nil for other devices.
func (l Link) Guest() net.HardwareAddr {
	if l.Kind != "tuntap" {
		return nil
	}
	f := strings.Fields(l.Alias)
	if len(f) != 4 || f[0] != AliasPrefix {
		return nil
	}
	mac, _ := net.ParseMAC(f[3])
	return mac
}

// Made returns the owner of a device and its original name. Both are empty if another program created the device,
// unless it is a TAP device that we have taken.
func (l Link) Made() (owner, name string) {
	if f := strings.Fields(l.Alias); (len(f) == 3 || l.Guest() != nil) && f[0] == AliasPrefix {
		return f[1], f[2]
	}
	return "", ""
}

// Changes describes the changes that a call has made on the host, for the log. It is empty if no change was necessary.
type Changes []string

// created is the first change if the device was created.
const created = "created"

// Created reports whether the device was created.
func (c Changes) Created() bool { return len(c) > 0 && c[0] == created }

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
	return fmt.Sprintf("%s %s %s", AliasPrefix, owner, name)
}

// guestAlias is like aliasOf, but appends the MAC address of a virtual machine unless it is nil. The
// kernel does not know that address, so the alias preserves it across restarts.
func guestAlias(owner, name string, guest net.HardwareAddr) string {
	if owner == "" || guest == nil {
		return aliasOf(owner, name)
	}
	return aliasOf(owner, name) + " " + guest.String()
}
