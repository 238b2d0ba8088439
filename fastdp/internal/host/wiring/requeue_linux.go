package wiring

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
)

var _ overlay.RequeuingPort = (*LivePort)(nil)

// Requeue implements [overlay.RequeuingPort]. It transmits the frames on the device through which the
// bridge feeds the port: the TAP device itself, or the other end of the packet socket's veth pair. It fails
// if the device has disappeared with its last descriptor.
func (l *LivePort) Requeue(frames [][]byte) error {
	link, err := netlink.LinkByName(l.Name())
	if err != nil {
		return fmt.Errorf("requeue frames on %s: %w", l.Name(), err)
	}
	feeder := &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index}
	if _, isPair := link.(*netlink.Veth); isPair {
		feeder.Ifindex = link.Attrs().ParentIndex
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	for i := 0; i < len(frames) && err == nil; i++ {
		err = os.NewSyscallError("sendto", unix.Sendto(fd, frames[i], 0, feeder))
	}
	return errors.Join(err, unix.Close(fd))
}
