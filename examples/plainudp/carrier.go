// Package plainudp shows how to add an overlay of your own to a data plane. It sends each frame in one UDP datagram,
// without encryption, so a mesh with a password uses it only inside mesh.Config.TrustedSubnets.
package plainudp

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
)

const name = "plainudp"

// Carrier is the [dataplane.Carrier] of the overlay.
type Carrier struct {
	Port uint16 // the UDP port, which must be the same on all hosts
}

// Encrypts returns false.
func (Carrier) Encrypts() bool { return false }

// Open opens the socket on the address of the mesh.
func (c Carrier) Open(s dataplane.Setup) (dataplane.Engine, error) {
	socket, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.Peer.Listen.Addr(), c.Port)))
	if err != nil {
		return nil, err
	}
	return &engine{socket: socket, port: c.Port}, nil
}

// An engine is both a [dataplane.Engine] and its only [overlay.Overlay].
type engine struct {
	socket *net.UDPConn
	port   uint16
	links  sync.Map // from the ID of a connection to its *link
}

func (e *engine) Overlays() []overlay.Overlay { return []overlay.Overlay{e} }

// Run passes each datagram to its link.
func (e *engine) Run(ctx context.Context) error {
	defer e.socket.Close()
	defer context.AfterFunc(ctx, func() { e.socket.Close() })()

	buffer := make([]byte, 1<<16)
	for {
		n, from, err := e.socket.ReadFromUDPAddrPort(buffer)
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		e.dispatch(buffer[:n], from.Addr().Unmap())
	}
}

func (e *engine) Name() string { return name }

// Prepare returns the link for one connection of the mesh.
func (e *engine) Prepare(p overlay.Params) (overlay.Link, error) {
	if p.Key != nil {
		return nil, errors.New("plainudp serves only trusted subnets")
	}
	return e.newLink(p), nil
}
