package dataplane

import (
	"context"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A Host is the local side of a data plane, where frames enter and leave the overlay. A *hostnet.Host is one, and
// so is the fake of package hostnettest. [PortHost] makes a Host from a single device.
//
// The data plane calls each method once. It closes the port, but not the Host.
type Host interface {
	// Port returns the port through which the switch exchanges frames with the workloads.
	Port() overlay.Port
	// Configure is called when the carriers are open, and before the switch is built. It may adapt the switch to
	// the host, and returns an error if the host does not suit the peer or its carriers.
	Configure(overlay.Local, *vswitch.SwitchConfig) error
	// Run maintains the host until ctx is done, and then returns nil. An earlier return stops the router.
	Run(ctx context.Context) error
}

// PortHost returns a Host that consists of one port, such as a TAP device of package sleeve/port.
func PortHost(p overlay.Port) Host { return portHost{p} }

type portHost struct{ port overlay.Port }

func (h portHost) Port() overlay.Port { return h.port }

func (portHost) Configure(overlay.Local, *vswitch.SwitchConfig) error { return nil }

func (portHost) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}
