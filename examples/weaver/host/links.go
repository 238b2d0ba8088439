package host

import (
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/wiring"
)

// PortName returns the name of the host's end of an attachment's veth pair. It is the same as
// hostnet.PortName.
func PortName(bridge, id string) string { return wiring.PortName(bridge, id) }

// Links is a snapshot of the host's network devices.
type Links struct {
	ByName  map[string]device.Link
	ByIndex map[int]device.Link
}

// ReadLinks lists the host's network devices.
func ReadLinks() (Links, error) {
	links, err := wiring.ReadLinks()
	return Links(links), err
}

// Veth reports whether a veth device with the given name exists.
func (h Links) Veth(name string) bool { return wiring.Links(h).Veth(name) }

// Containers returns the host's ends of the veth pairs that were created for a bridge's containers.
func (h Links) Containers(bridge string) (names []string) { return wiring.Links(h).Containers(bridge) }

// OnBridge reports whether a device is a port of a Linux bridge.
func (h Links) OnBridge(name string) bool { return wiring.Links(h).OnBridge(name) }
