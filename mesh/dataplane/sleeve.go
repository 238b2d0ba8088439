package dataplane

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve"
)

// Sleeve is the [Carrier] that sends frames over UDP from user space. It works on every host and through NAT, and
// offers the overlays "sleeve2" and "sleeve". Its [Engine] is a *sleeve.Overlay. The zero value is ready to use.
type Sleeve struct {
	// Socket, if not nil, replaces the UDP socket that Sleeve opens at the address and port of the mesh. Use it for
	// a socket of package sleevetest, or from a handover. The engine closes it, so if [Attach] fails, close it
	// yourself; it may be closed already.
	Socket sleeve.Conn
	// Uplinks and UplinkRate are as in [sleeve.Config].
	Uplinks    sleeve.Uplinks
	UplinkRate int64
}

// Encrypts returns true.
func (Sleeve) Encrypts() bool { return true }

// Open implements [Carrier].
func (s Sleeve) Open(setup Setup) (_ Engine, err error) {
	if s.Socket == nil {
		if s.Socket, err = listenUDP(setup.Peer); err != nil {
			return nil, err
		}
	}

	o, err := sleeve.New(sleeve.Config{Self: setup.Peer.Name, Socket: s.Socket, Uplinks: s.Uplinks, UplinkRate: s.UplinkRate, Log: setup.Log})
	if err != nil {
		return nil, errors.Join(err, s.Socket.Close())
	}
	return o, nil
}

func listenUDP(local overlay.Local) (sleeve.Conn, error) {
	switch {
	case local.InMemory:
		return nil, errors.New("the mesh has a simulated network; set Sleeve.Socket to a socket of package sleevetest")
	case local.Listen.IsValid() && local.Listen.Port() == 0:
		return nil, errors.New("sleeve needs the port of the mesh; put it into mesh.Config.Listen, or set mesh.Config.Listener")
	}

	socket, err := sleeve.Listen(local.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for overlay traffic: %w", err)
	}
	return socket, nil
}
