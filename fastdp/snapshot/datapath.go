package snapshot

import (
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// Datapath is the status of a fastdp.Datapath. Each link reports its own status separately. Counters run
// from the start unless stated otherwise.
type Datapath struct {
	Running bool   `json:"running"`
	Problem string `json:"problem,omitempty"` // why it does not work; empty during the first setup
	Name    string `json:"name"`              // see fastdp.Config.Name
	// Bridge is fastdp.Config.Bridge. It is empty with Open vSwitch.
	Bridge string `json:"bridge,omitempty"`
	MTU    int    `json:"mtu"`
	// Readers describes the upcall handlers.
	Readers []Reader `json:"readers"`
	Ports   []Port   `json:"ports"`
	Links   int      `json:"links"` // number of confirmed links
	// Flows is the current number of flows by kind, such as "source", "to_peer" or "relay".
	Flows map[string]int `json:"flows"`
	// Kernel has the counters of the kernel as of the last sweep.
	Kernel odp.DatapathStats `json:"kernel"`
	Masks  int               `json:"masks"` // number of flow masks in the kernel
	// Counts maps event names to how often they occurred. Zero counts are omitted.
	Counts map[string]uint64 `json:"counts"`
}

// Reader describes an upcall handler. Its counters run from when its socket was opened.
type Reader struct {
	Tunnels bool            `json:"tunnels"`                      // handles frames from tunnels rather than local ports
	Socket  uint32          `json:"socket" metric:"label=socket"` // netlink port ID
	Stats   odp.ReaderStats `json:"stats"`
}

// Port describes a port of a datapath.
type Port struct {
	Number uint32 `json:"number"`
	Name   string `json:"name"`
	Role   string `json:"role"` // local, user, tunnel or none
	UDP    uint16 `json:"udp,omitempty"`
	// Offloads tells whether a tunnel leaves checksums and segmentation to the host's interfaces.
	// It is "in use" or the reason why not. The self-test results are in the status of each link.
	Offloads string `json:"offloads,omitempty"`
}

// Shortcut is the status of a shortcut.Shortcut.
type Shortcut struct {
	Active bool   `json:"active"`
	Reason string `json:"reason,omitempty"` // why it is not active
	// Ports is the number of containers' ports that have the program. A port gets the program when its
	// container exchanges frames with another host.
	Ports int `json:"ports"`
	// Sent and Received count the frames that have bypassed the bridge.
	Sent     overlay.Counter `json:"sent"`
	Received overlay.Counter `json:"received"`
}
