// Package device defines the two types of package internal/host/device that the released package
// examples/weaver/host exposes. Their import path is part of that API, so they cannot move.
package device

import (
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

// Created is the first change if the device was created.
const Created = "created"

// Created reports whether the device was created.
func (c Changes) Created() bool { return len(c) > 0 && c[0] == Created }
