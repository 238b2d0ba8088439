package lab

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync/atomic"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Namespace is the network namespace of a host or container. It is safe for concurrent use.
type Namespace struct {
	name  string
	lab   *Lab
	netns *namespace.Handle
}

// Host is a virtual host. It has a network namespace of its own, but shares files and processes with the machine.
type Host struct {
	*Namespace
	devices atomic.Int32
}

// Container adds a container to the host: a network namespace with a loopback device only.
func (h *Host) Container(name string) (*Namespace, error) { return h.lab.namespace(name) }

// nextDevice returns a name for the host's next network device: eth0, eth1, and so on.
func (h *Host) nextDevice() string { return fmt.Sprintf("eth%d", h.devices.Add(1)-1) }

// Name returns the name of the host or container.
func (n *Namespace) Name() string { return n.name }

// Path returns a path with which other processes can open the namespace. It is valid until the lab
// is closed or this process exits.
func (n *Namespace) Path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), n.netns.Fd()) }

// Do calls fn with the thread of the calling goroutine in the namespace. Sockets opened by fn belong to the namespace, and can be
// used from any goroutine. Goroutines started by fn are not in the namespace. Use [Namespace.Command] to start processes.
func (n *Namespace) Do(fn func() error) error {
	if err := n.netns.Do(fn); err != nil {
		return fmt.Errorf("in %s: %w", n.name, err)
	}
	return nil
}

// DialContext connects from the namespace, like [net.Dialer.DialContext]. The address must be numeric, because names would be
// resolved outside of the namespace.
func (n *Namespace) DialContext(ctx context.Context, network, address string) (conn net.Conn, err error) {
	err = n.Do(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// Listen listens in the namespace, like [net.Listen]. The address must be numeric.
func (n *Namespace) Listen(network, address string) (ln net.Listener, err error) {
	err = n.Do(func() (err error) {
		ln, err = net.Listen(network, address)
		return err
	})
	return ln, err
}

// ListenPacket opens a datagram socket in the namespace, like [net.ListenPacket]. The address must be numeric.
func (n *Namespace) ListenPacket(network, address string) (conn net.PacketConn, err error) {
	err = n.Do(func() (err error) {
		conn, err = net.ListenPacket(network, address)
		return err
	})
	return conn, err
}
