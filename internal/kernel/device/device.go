// Package device configures the network devices of a host: the bridge between containers and the overlay, the port of the
// overlay, and the veth pairs of containers. It uses netlink in the network
// namespace of the calling thread, and needs no external programs. Names and settings are those of Weave Net 2.8, so that a host
// can be taken over without changes: section 9 of docs/protocol/weavenet-overlay.md.
//
// The package keeps no state. Functions adopt existing devices with matching settings, succeed if the object to remove does not
// exist, and reverse their changes if they fail. Errors due to missing privileges wrap [os.ErrPermission] and name the
// privileges. All functions are safe for concurrent use with different devices.
package device

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
)

var (
	// ErrWrongKind means that a device with the name exists, but has another type.
	ErrWrongKind = errors.New("a device of another type has this name")
	// ErrNoDevice means that no network device has the name.
	ErrNoDevice = errors.New("no such network device")
	// ErrRouted means that a container already has a different default route.
	ErrRouted = errors.New("the container already has a different default route")
	// ErrAttached means that a container is already attached by a different port.
	ErrAttached = errors.New("the container is attached already")
	// ErrBridgeFull means that a bridge has reached the kernel's limit of ports.
	ErrBridgeFull = errors.New("a Linux bridge has at most 1023 ports; mode fastdp does not have this limit")
)

// Bridge describes a Linux bridge.
type Bridge struct {
	// Name is the name of the device, 1 to 15 bytes. Weave Net uses "weave".
	Name string
	// MAC is the MAC address, in Weave Net the peer name; nil means the kernel's choice.
	MAC net.HardwareAddr
	// MTU is the MTU in bytes; 0 means the kernel's choice, the smallest of the ports.
	MTU int
	// NoSnooping turns multicast snooping off. If false, the setting is left as it is.
	NoSnooping bool
	// Owner is as in [Settings].
	Owner string
}

// Pair describes the veth pair that connects a packet socket or a datapath to the bridge.
type Pair struct {
	// Bridge is the name of the bridge.
	Bridge string
	// Inner is the end that is a port of the bridge, and Outer the end for the socket or datapath. Weave Net uses "vethwe-bridge"
	// and "vethwe-pcap".
	Inner, Outer string
	// MTU is the MTU in bytes; 0 means that of the bridge.
	MTU int
	// Offload permits frames with incomplete checksums, and GSO frames. It is suitable for a datapath, not for a packet socket.
	Offload bool
	// Owner is as in [Settings].
	Owner string
}

// Attachment describes how a container is connected.
type Attachment struct {
	// Bridge is the name of the bridge to connect to, or of a datapath's own device if Join is set.
	Bridge string
	// Join adds the host's end to a datapath, after it was set up. Nil: Bridge is a Linux bridge.
	Join func(device string) error
	// Protect, if not nil, is called with the index of the host's end before that end joins the bridge.
	Protect func(index int) error
	// Unprotect reverses Protect for a device that outlasts a failed call. [GuestOptions.Existing] requires it.
	Unprotect func(name string, index int) error
	// NetNS is the path of the container's network namespace, as [namespace.Resolve] returns it.
	NetNS string
	// TAP marks an attachment for [AttachTAP], which has no namespace.
	TAP bool
	// Moved keeps the conntrack entries of the addresses, because their owner has not changed.
	Moved bool
	// Guest holds the options of a TAP device.
	Guest GuestOptions
	// HostName is the name of the end of the veth pair that is a port of the bridge; see [HostName].
	HostName string
	// Interface is the name of the container's end; "" means [DefaultInterface].
	Interface string
	// MAC is the MAC address of the container's end; nil means the kernel's choice.
	MAC net.HardwareAddr
	// MTU is the MTU of both ends in bytes; 0 means that of the bridge.
	MTU int
	// PortMTU is the MTU of the host's end, if it differs. A port lowers the MTU of a bridge whose MTU was not set explicitly.
	PortMTU int
	// Addresses are the addresses of the container's end, with the prefix lengths of their subnets.
	Addresses []netip.Prefix
	// Gateway is the gateway of the container's default route. It must be reachable by the interface, but need not be in the
	// subnet of an address. Zero: no default route.
	Gateway netip.Addr
	// Gateway6 is like Gateway for IPv6.
	Gateway6 netip.Addr
	// FallbackRoute gives the default routes a high metric, so that they coexist with other default routes.
	FallbackRoute bool
	// Hairpin is as in [Settings].
	Hairpin bool
	// NoMulticastRoute adds no route for multicast. Otherwise the container gets one unless it has one.
	NoMulticastRoute bool
	// Owner is as in [Settings].
	Owner string
}

// Check returns an error if a name or an address is invalid.
func (a Attachment) Check() error {
	if a.TAP && a.NetNS != "" {
		return fmt.Errorf("attach %s: a TAP device stays on the host, so it cannot have the namespace %s", a.HostName, a.NetNS)
	}
	return errors.Join(CheckNames(a.HostName, cmp.Or(a.Interface, DefaultInterface)), checkMAC(a.MAC),
		CheckAddresses(a.Addresses...), checkGateways(a.Gateway, a.Gateway6), a.checkGuest())
}

// port returns the settings of the host's end. For a datapath they contain no bridge, see Join.
func (a Attachment) port() Settings {
	s := Settings{Name: a.HostName, Bridge: a.Bridge, Hairpin: a.Hairpin, MTU: a.PortMTU, Owner: a.Owner}
	if a.TAP {
		s.Guest = a.MAC
	}
	if a.Join != nil {
		s.Bridge = ""
	}
	return s
}

// Attached is the result of [Attach].
type Attached struct {
	// Created is true if the interface is new.
	Created bool
	// MAC is the MAC address of the container's interface.
	MAC net.HardwareAddr
	// Added are the addresses that the interface did not have before.
	Added []netip.Prefix
}

// DefaultInterface is the default name of a container's interface.
const DefaultInterface = "ethwe"

// HostName returns the name that Weave Net uses for the host's end of a container's veth pair. id is the container's process ID,
// or another identifier whose first 7 bytes are unique.
func HostName(id string) string {
	const prefix, n = "vethwepl", 7
	return prefix + id[:min(n, len(id))]
}

// Container is an interface in another network namespace that is connected to a bridge or datapath of this host.
type Container struct {
	NetNS      string // path of the namespace
	PID        int    // of a process in the namespace, 0 if none is visible
	Interface  string
	Port       string // the host's end of the veth pair
	MAC        string
	MTU        int            // in bytes
	Addresses  []netip.Prefix // IPv4
	Addresses6 []netip.Prefix // as returned by [Addresses6]
}
