package simhost

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// HostConfig describes a host.
type HostConfig struct {
	Name string
	// Mode is ModeBridge, ModeBridgedFastdp or ModeBridgedVXLAN.
	Mode hostnet.Mode
	// Handover keeps the daemon's sockets and its TAP device open between its runs, as systemd does.
	Handover bool
}

// A Host is a simulated machine. The methods that start or end its daemon or its kernel must not be
// called concurrently with each other. All other methods are safe for concurrent use.
type Host struct {
	HostConfig
	net     *Network
	addr    netip.Addr
	dir     string // of the node's files
	control *nodetest.Host
	machine *fakehost.Machine // of control
	delays  delays

	kernel    atomic.Pointer[kernel]  // nil while the power is off
	process   atomic.Pointer[process] // the latest run of the daemon, or nil
	reconnect []func()                // undoes the blockades of PowerOff
}

// AddHost adds a host that has booted, but does not run a daemon yet.
func (n *Network) AddHost(c HostConfig) *Host {
	h := &Host{HostConfig: c, net: n, dir: filepath.Join(n.t.TempDir(), "node"), control: n.nodes.Host(c.Name)}
	h.machine = fakehost.Of(h.control.Machine())

	n.mu.Lock()
	n.hosts = append(n.hosts, h)
	h.addr = netip.AddrFrom4([4]byte{198, 18, 0, byte(len(n.hosts))}) // reserved for tests by RFC 2544
	n.mu.Unlock()

	n.tcp.SetName(c.Name, h.addr)
	h.kernel.Store(boot(h))
	return h
}

// String returns the name of the host.
func (h *Host) String() string { return h.Name }

// Node returns the running node, or nil.
func (h *Host) Node() *node.Node {
	if p := h.process.Load(); p != nil {
		return p.node.Load()
	}
	return nil
}

// AddNetNS creates the network namespace of a container.
func (h *Host) AddNetNS(name string) { h.control.AddNetNS(name) }

// Resolve returns the addresses that a workload of this host gets for a name.
func (h *Host) Resolve(w node.Workload, name string) []netip.Addr { return h.control.Resolve(w, name) }

// Start starts the daemon. It sets c.Dir.
func (h *Host) Start(c node.Config) error {
	p, err := newProcess(h.kernel.Load())
	if err != nil {
		return err
	}
	h.process.Store(p)

	tune := c.Tune
	c.Dir = h.dir
	c.Tune = func(s *node.Settings) {
		s.Host.Mode = h.Mode
		s.NoShortcut = true
		s.Datapath.Readers = 1
		if tune != nil {
			tune(s)
		}
	}
	machine.Adapt(&c, p.adapt)

	n, err := h.control.Join(context.Background(), c)
	p.node.Store(n)
	return err
}

// Stop stops the daemon in order. It returns the error of [node.Node.Close].
func (h *Host) Stop() error {
	p := h.process.Load()
	defer p.exit()
	return p.node.Swap(nil).Close()
}

// Kill ends the daemon as SIGKILL does. The kernel closes its connections.
//
// The node still has to stop its goroutines, but nothing that it does from now on has an effect: its
// handles are dead, and its files are restored afterwards.
func (h *Host) Kill() error {
	saved := h.dir + ".saved"
	if err := h.CopyDisk(saved); err != nil {
		return err
	}

	h.endProcess()
	return errors.Join(os.RemoveAll(h.dir), os.Rename(saved, h.dir))
}

func (h *Host) endProcess() {
	if p := h.process.Load(); p != nil {
		p.node.Store(nil)
		p.exit()
		h.control.Crash()
	}
}

// Stall keeps the daemon from receiving and sending until resume is called. Unlike a process that got SIGSTOP,
// it still sees its timers expire.
func (h *Host) Stall() (resume func()) { return h.process.Load().Stall() }

// PowerOff ends the daemon, if it is running, and the kernel. Other hosts get no notice.
func (h *Host) PowerOff() (err error) {
	for _, other := range h.net.all() {
		h.reconnect = append(h.reconnect, h.net.Block(TCP, h, other))
	}
	h.kernel.Swap(nil).halt()

	if h.Node() != nil {
		err = h.Kill()
	}
	h.control.Reboot()
	return err
}

// PowerOn boots a new kernel, which resets the connections of the previous boot.
func (h *Host) PowerOn() {
	for _, other := range h.net.all() {
		h.net.tcp.Reset(h.addr, other.addr)
	}
	for _, unblock := range h.reconnect {
		unblock()
	}
	h.reconnect = nil

	h.kernel.Store(boot(h))
}

// shutDown ends all goroutines of the host.
func (h *Host) shutDown() {
	h.endProcess()
	if k := h.kernel.Swap(nil); k != nil {
		k.halt()
	}
}
