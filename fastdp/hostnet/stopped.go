package hostnet

import (
	"errors"

	"github.com/overweave/overweave/fastdp/internal/host/wiring"
)

// HasWorkloads reports whether a container or a virtual machine of a Host, or a container of Weave Net, is
// attached to a bridge. It needs no Host. Use it before you discard the state of a stopped daemon.
func HasWorkloads(bridge string) (bool, error) {
	links, err := wiring.ReadLinks()
	if err != nil {
		return false, err
	}
	if len(links.Containers(bridge)) > 0 {
		return true, nil
	}

	// Weave Net does not mark its ports.
	for _, port := range links.Ports(bridge) {
		if port.Kind == "veth" && port.PeerNetNS >= 0 {
			return true, nil
		}
	}
	return false, nil
}

// PrepareForWeaveNet hands a bridge over to Weave Net 2.8, and returns the mode in which Weave Net must be
// started. It removes the flows, tunnels, encryption and firewall rules that would get in Weave Net's way.
// The bridge and its containers stay. No Host may have the bridge open. The call may be repeated until
// Weave Net is started.
//
// If a datapath cannot be prepared, the mode is empty, and the bridge and its rules are untouched. After
// later errors, the mode is returned too.
func PrepareForWeaveNet(bridge string) (Mode, error) {
	mode, err := wiring.PrepareDatapaths(bridge)
	if err != nil {
		return "", err
	}
	return Mode(mode), errors.Join(wiring.PrepareBridge(bridge, mode), wiring.RemoveRules(bridge))
}
