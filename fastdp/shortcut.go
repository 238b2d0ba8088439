package fastdp

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A Shortcut moves frames between containers and tunnels faster than the Linux bridge does. It
// follows the decisions of the datapath, and leaves all other frames to the bridge. Package
// fastdp/shortcut implements it with eBPF. Its methods must be safe for concurrent use, and must
// not call the datapath.
type Shortcut interface {
	// Update replaces the previous state. The datapath does not modify the state afterwards.
	Update(BridgeState)
	// Link describes how the shortcut carries frames to a neighbour, or why it does not. It also
	// returns the frames that it has sent there without the tunnel device, which the datapath
	// cannot count.
	Link(neighbour peer.Name) (description string, sent overlay.Counter)
}

// BridgeState is what a datapath on a Linux bridge has told the kernel to forward.
type BridgeState struct {
	// Bridge is the name of the bridge.
	Bridge string
	// Receivers are the indexes of the devices on which frames from tunnels arrive.
	Receivers []int
	// Mark is the packet mark of the frames on those devices that may be delivered to containers.
	Mark uint32
	// Remote has the MAC addresses to which the kernel tunnels frames.
	Remote map[overlay.MAC]RemoteMAC
}

// RemoteMAC describes the tunnel to a MAC address on another host.
type RemoteMAC struct {
	Peer peer.Name
	// Device is the index of the VXLAN device that encapsulates frames for the address.
	Device int
	// Local and Remote are the outer source and destination.
	Local  netip.Addr
	Remote netip.AddrPort
	VNI    uint32
	// Plain is true if the outer packets need no encryption.
	Plain bool
}
