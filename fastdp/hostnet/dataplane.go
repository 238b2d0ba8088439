package hostnet

import (
	"context"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Wiring is the part of [Host] that a daemon needs. Accept a Wiring in your own code to test it with the fake of
// package hostnettest. The methods behave as those of Host do.
type Wiring interface {
	// A program calls these methods.
	Attacher
	Expose(Exposure) error
	Status() Status
	Close() error

	// Package mesh/dataplane calls these methods.
	Port() overlay.Port
	Configure(overlay.Local, *vswitch.SwitchConfig) error
	Run(context.Context) error

	// Package fastdp/tunnels calls these methods.
	OpenESP() (ipsec.Kernel, error)
	NewDatapath(fastdp.Config) (*fastdp.Datapath, error)
}

var _ Wiring = (*Host)(nil)

// Port returns the port of the switch. If its device is deleted, reads block until Run has recreated the device.
func (h *Host) Port() overlay.Port { return h.engine().Bridge().Port }

// Configure adapts a switch to the Host: it passes on [Config.NoMulticastSnooping], and makes c.Forwarder call
// [Host.ObserveClaim]. It fails if the Host was opened for another peer, or if its mode needs a datapath and
// [Host.NewDatapath] has not been called.
func (h *Host) Configure(local overlay.Local, c *vswitch.SwitchConfig) error {
	return h.engine().Configure(local, c)
}

// OpenESP returns the kernel's IPsec databases for an ipsec.Protector, or the reason why the kernel cannot encrypt
// tunnels. They stay open until [Host.Close].
func (h *Host) OpenESP() (ipsec.Kernel, error) { return h.engine().OpenESP() }

// NewDatapath returns the kernel datapath for the Host's devices. Package fastdp/tunnels calls it. In [ModeBridge]
// there is no datapath, and the error wraps [errors.ErrUnsupported]. In the other modes, it must be called once
// before containers are attached.
//
// c.Forwarder is required. NewDatapath overwrites the fields Self, Name, Bridge, Port, MTU, UserPort and HostPort.
// With an ipsec.Protector, the Host's firewall rules drop unencrypted tunnel packets, even if the IPsec policies
// are flushed while no program runs.
//
// If c.Protector is nil, NewDatapath removes the tunnels and the IPsec state of an earlier encrypted run, because
// that state would drop unencrypted frames. If the peer has a password, it also removes unencrypted tunnels, and
// fails in [ModeBridgedVXLAN], whose device would accept plaintext.
func (h *Host) NewDatapath(c fastdp.Config) (*fastdp.Datapath, error) {
	return h.engine().NewDatapath(c)
}
