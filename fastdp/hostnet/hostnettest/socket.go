package hostnettest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp/internal/fakehost"
)

// A Socket sends and receives the Ethernet frames of one device, like a packet socket. It lasts as long as its
// device, even across restarts of the host, and need not be closed. Only one goroutine may call Receive at a time.
type Socket struct {
	nic    *fakehost.NIC
	frames *fakehost.Queue[[]byte]
}

// Listen opens a socket on the interface of a container. With an empty netns, the device may be the bridge, for
// the frames of the host itself, or a TAP device, for the frames of its guest.
//
// The socket receives the frames to [Socket.MAC] and to group addresses, such as the switch's IGMP queries.
// It queues up to 1,000 frames. The bridge knows only the MAC addresses that have a socket, and passes other
// frames on to the overlay.
func (m *Machine) Listen(netns, device string) (*Socket, error) {
	frames := fakehost.NewQueue[[]byte]()
	nic, err := m.engine().Plug(netns, device, frames.Push)
	if err != nil {
		return nil, fmt.Errorf("hostnettest: listen: %w", err)
	}
	return &Socket{nic, frames}, nil
}

// MAC returns the address of the device, or of the guest behind a TAP device.
func (s *Socket) MAC() net.HardwareAddr { return slices.Clone(s.nic.MAC[:]) }

// Send sends a frame without blocking. The error wraps syscall.EMSGSIZE if the frame lacks an Ethernet header or
// exceeds the MTU, and [net.ErrClosed] if the device has been removed.
func (s *Socket) Send(frame []byte) error {
	if !fakehost.Fits(frame, s.nic.MTU) {
		return fmt.Errorf("hostnettest: send %d bytes with MTU %d: %w", len(frame), s.nic.MTU, syscall.EMSGSIZE)
	}
	if !s.nic.Send(slices.Clone(frame)) {
		return fmt.Errorf("hostnettest: send: %w", net.ErrClosed)
	}
	return nil
}

// Receive returns the next frame. If no frame is queued, it waits until ctx is done.
func (s *Socket) Receive(ctx context.Context) ([]byte, error) {
	for {
		if frames := s.frames.Take(1); len(frames) > 0 {
			return slices.Clone(frames[0]), nil
		}

		select {
		case <-s.frames.Filled():
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
