package port

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// Files returns duplicates of the device's descriptors, for [FileTAP]. While the files are open, the
// device exists and the kernel queues its frames, even after Close.
func (t *TAP) Files() ([]*os.File, error) {
	files := make([]*os.File, len(t.queues))
	for i, q := range t.queues {
		files[i] = q.file
	}
	return descriptor.Dup(files...)
}

// FileTAP is like [OpenTAP], but returns the device whose files [TAP.Files] has returned, usually in
// an earlier process. The device keeps its number of queues. FileTAP fails if the device has been
// removed or has another name. It duplicates the files, so the caller must still close them.
func FileTAP(c TAPConfig, files []*os.File) (*TAP, error) {
	return newTAP(c, func(t *TAP) error {
		if len(files) == 0 || len(files) > maxQueues {
			return fmt.Errorf("got %d files, want 1 to %d", len(files), maxQueues)
		}
		own, err := descriptor.Dup(files...)
		for _, f := range own {
			err = errors.Join(err, t.addQueue(f), checkTAPQueue(int(f.Fd()), c.Name))
		}
		if err != nil {
			return err
		}
		setOffloads(int(own[0].Fd()), t.offloads)
		t.offloads["queues"] = fmt.Sprint(len(own))
		return nil
	})
}

func checkTAPQueue(fd int, name string) error {
	var ifr unix.Ifreq
	if err := unix.IoctlIfreq(fd, unix.TUNGETIFF, &ifr); err != nil {
		return os.NewSyscallError("TUNGETIFF", err)
	}
	if ifr.Name() != name || ifr.Uint16()&tapFlags != tapFlags {
		return fmt.Errorf("the file belongs to device %s with flags %#x", ifr.Name(), ifr.Uint16())
	}
	return nil
}

// Files returns a duplicate of the socket's descriptor, for [FilePacket]. While the file is open, the
// kernel queues the interface's frames, even after Close.
func (p *Packet) Files() ([]*os.File, error) { return descriptor.Dup(p.file) }

// FilePacket is like [OpenPacket], but returns the socket whose file [Packet.Files] has returned,
// usually in an earlier process. It fails if the interface has been replaced since. It duplicates the
// file, so the caller must still close it.
func FilePacket(c PacketConfig, files []*os.File) (*Packet, error) {
	return newPacket(c, func(index int) (*os.File, error) {
		if len(files) != 1 {
			return nil, fmt.Errorf("got %d files, want 1", len(files))
		}
		own, err := descriptor.Dup(files...)
		if err != nil {
			return nil, err
		}
		sa, _ := unix.Getsockname(int(own[0].Fd())) // nil if the file is not a socket
		if link, ok := sa.(*unix.SockaddrLinklayer); !ok || link.Ifindex != index {
			descriptor.Close(own)
			return nil, errors.New("the file is not bound to this interface")
		}
		return own[0], nil
	})
}
