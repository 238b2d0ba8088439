package bridged

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// rawSocket receives the tunnel packets that the kernel does not deliver by itself.
type rawSocket struct{ *os.File }

// Files implements [handover.Keepable].
func (r rawSocket) Files() ([]*os.File, error) { return descriptor.Dup(r.File) }

// resumeRaw returns the socket of the previous run, with its filter and its queued packets.
func resumeRaw(files []*os.File) (rawSocket, error) {
	own, err := descriptor.Dup(files[0])
	if err != nil {
		return rawSocket{}, err
	}
	return rawSocket{own[0]}, nil
}

func (s *sockets) openRaw(family int) (rawSocket, error) {
	fd, err := s.host.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK, unix.IPPROTO_UDP)
	if err != nil {
		return rawSocket{}, err
	}
	err = attachFilter(fd, packetFilter(family, nil))
	if family == unix.AF_INET6 {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1))
	}
	if err != nil {
		return rawSocket{}, errors.Join(os.NewSyscallError("setsockopt", err), unix.Close(fd))
	}
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer) != nil { // in a user namespace
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer)
	}
	return rawSocket{os.NewFile(uintptr(fd), "raw UDP socket")}, nil
}
