package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/descriptor"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/sleeve"
)

const (
	// unclaimedLifetime is how long the files of the previous run wait for their users, some of which
	// must first hear from a container runtime.
	unclaimedLifetime = 30 * time.Second

	// releaseTime limits the wait for a supervisor that is closing a handover, and releasePoll is the
	// interval of the checks. Removing the TAP device takes some tens of milliseconds on an idle host.
	releaseTime, releasePoll = 2 * time.Second, 10 * time.Millisecond
)

// openHandover must follow the lock on the bridge, because a running node may use the same handover.
func (b *builder) openHandover() (err error) {
	if b.files, err = handover.Load(b.config.Handover, b.log); err != nil {
		return fmt.Errorf("invalid Config.Handover: %w", err)
	}
	b.onClose(b.files.Close)
	return nil
}

// dropUnclaimed closes the files that this run has no use for, such as those of a newer release.
func (n *Node) dropUnclaimed(ctx context.Context) error {
	if backoff.Sleep(ctx, unclaimedLifetime) == nil {
		n.files.Drop(n.files.Unclaimed("")...)
	}
	return nil
}

// awaitRelease calls bind until the mesh's port is free, or for releaseTime. systemd closes the handover of
// a stopped service in the background, so the port may still be in use when "systemctl stop" returns.
// The port's sockets are the oldest entry of the handover, so all other files are closed before them.
func awaitRelease(bind func() error) error {
	deadline := time.Now().Add(releaseTime)
	for {
		if err := bind(); !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(releasePoll)
	}
}

// listen opens the sockets of the mesh and of sleeve, or resumes them if the previous run had the same address.
func (b *builder) listen() error {
	const kind = "mesh "
	address := b.settings.Mesh.Listen.String()
	b.files.DropOutdated(kind, kind+address+" ")

	open := func() (meshSockets, error) {
		sockets, err := compose.Listen(b.machine.Underlay, address)
		return meshSockets{Sockets: sockets, simulated: b.machine.Underlay != nil}, err
	}
	bind := func() error {
		opened, err := handover.Open(b.files, kind+address+" tcp,udp", resumeMeshSockets, open)
		b.sockets = opened.Sockets
		return err
	}

	if b.files == nil {
		return bind()
	}
	return awaitRelease(bind)
}

// meshSockets are one entry of the handover: the TCP listener, followed by the UDP sockets.
type meshSockets struct {
	*compose.Sockets
	simulated bool
}

// Files implements [handover.Keepable].
func (s meshSockets) Files() ([]*os.File, error) {
	if s.simulated {
		return nil, errors.ErrUnsupported
	}

	tcp, err := descriptor.Dup(s.TCP.(*net.TCPListener))
	if err != nil {
		return nil, err
	}
	udp, err := s.UDP.(*sleeve.Socket).Files()
	if err != nil {
		descriptor.Close(tcp)
		return nil, err
	}
	return append(tcp, udp...), nil
}

func resumeMeshSockets(files []*os.File) (meshSockets, error) {
	tcp, err := descriptor.TCPListener(files[0])
	if err != nil {
		return meshSockets{}, err
	}
	udp, err := sleeve.FileSocket(files[1:])
	if err != nil {
		return meshSockets{}, errors.Join(err, tcp.Close())
	}
	return meshSockets{Sockets: &compose.Sockets{TCP: tcp, UDP: udp}}, nil
}
