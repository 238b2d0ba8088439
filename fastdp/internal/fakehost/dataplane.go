package fakehost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

var errNoESP = fmt.Errorf("no ESP: %w", errors.ErrUnsupported)

// Port returns the port of the switch.
func (h *Host) Port() overlay.Port { return h.port }

// Configure adapts a switch to the Host. A fake has no conntrack entries, so it need not observe claims.
func (h *Host) Configure(local overlay.Local, c *vswitch.SwitchConfig) error {
	if err := host.CheckPlane(h.cfg.Peer, local, wiring.Mode(h.status.Mode), h.datapath.Load() != nil); err != nil {
		return err
	}

	c.NoSnooping = h.cfg.NoMulticastSnooping
	return nil
}

// NewDatapath returns a datapath on the machine's fake Open vSwitch or VXLAN devices.
func (h *Host) NewDatapath(c fastdp.Config) (*fastdp.Datapath, error) {
	mode := h.status.Mode
	if err := h.checkOpen(); err != nil {
		return nil, err
	}

	c.Self = h.cfg.Peer.Name
	c.Name = h.status.Datapath
	c.Port = host.PeerPort(h.cfg.Peer) + 1
	c.MTU = h.status.MTU
	c.UserPort = h.bridge.names.TAP
	c.HostPort = mode == hostnet.ModeFastdp
	c.Log = cmp.Or(c.Log, h.cfg.Log)
	c.Handover = nil // it holds real files; the bridge keeps the fake sockets
	c.Bridge = ""
	if mode == hostnet.ModeBridgedVXLAN {
		c.Bridge = h.bridge.name
	}

	if err := host.CheckDatapath(h.cfg.Peer, c); err != nil {
		return nil, err
	}
	if c.Shortcut != nil && c.Bridge != "" {
		return nil, fmt.Errorf("the shortcut would load eBPF programs into the real kernel: %w; turn it off on a fake machine", errors.ErrUnsupported)
	}

	d, err := h.port.path.newDatapath(h, c)
	if err != nil {
		return nil, err
	}
	if err := h.machine.Faults.take(OpNewDatapath); err != nil {
		return nil, err
	}
	if err := errors.Join(h.setEncryption(c), h.addDatapathPorts(d)); err != nil {
		return nil, err
	}

	h.datapath.Store(d)
	return d, nil
}

// addDatapathPorts gives a new datapath its ports. AddPort does not block before the datapath runs.
func (h *Host) addDatapathPorts(d *fastdp.Datapath) (err error) {
	var ports []string
	switch h.status.Mode {
	case hostnet.ModeBridgedFastdp:
		ports = []string{h.bridge.names.DatapathPair}
	case hostnet.ModeFastdp:
		ports = h.livePorts()
	}

	for _, port := range ports {
		err = errors.Join(err, d.AddPort(context.Background(), port))
	}
	return err
}

// guardingProtector is an [ipsec.Protector], or a type that embeds it.
type guardingProtector interface {
	Guard(port uint16) error
	Status() snapshot.Encryption
}

// setEncryption prepares the machine for a datapath with or without a Protector.
func (h *Host) setEncryption(c fastdp.Config) error {
	m, b := h.machine, h.bridge

	if p, ok := c.Protector.(guardingProtector); ok {
		b.protected = func() []uint16 { return append(slices.Clip(p.Status().Ports), c.Port) }
		return p.Guard(c.Port)
	}
	if c.Protector != nil || (b.protected == nil && !h.cfg.Peer.Encrypted) {
		return nil
	}

	// The flows of the previous run would otherwise continue without encryption.
	if v, ok := h.port.path.(*vxlan); ok {
		v.devices.RemoveTunnels()
		return m.resetEncryption(b)
	}
	err := m.withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		dp, err := conn.Datapath(ctx, c.Name)
		if err != nil {
			return err
		}
		return fastdp.RemoveTunnels(ctx, conn, dp.Index)
	})
	if err != nil {
		return fmt.Errorf("remove tunnels of a previous run: %w", err)
	}
	return m.resetEncryption(b)
}

// OpenESP returns the machine's IPsec databases.
func (h *Host) OpenESP() (ipsec.Kernel, error) {
	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	if h.machine.cfg.NoESP {
		return nil, errNoESP
	}
	if err := h.machine.Faults.take(OpOpenESP); err != nil {
		return nil, err
	}
	return espSocket{h.machine.ESP(), h}, nil
}

// An espSocket stops working when its Host is closed. It also stops when the process is killed, so
// that the process cannot remove its keys while its goroutines stop.
type espSocket struct {
	kernel ipsec.Kernel
	host   *Host
}

func (s espSocket) do(request func() error) error {
	if s.host.closed.Load() || !s.host.process.Alive() {
		return net.ErrClosed
	}
	return request()
}

func (s espSocket) PutPolicy(p ipsec.Policy) error {
	return s.do(func() error { return s.kernel.PutPolicy(p) })
}

func (s espSocket) DeletePolicy(p ipsec.Policy) error {
	return s.do(func() error { return s.kernel.DeletePolicy(p) })
}

func (s espSocket) AddAssociation(a ipsec.Association) error {
	return s.do(func() error { return s.kernel.AddAssociation(a) })
}

func (s espSocket) DeleteAssociation(a ipsec.Association) error {
	return s.do(func() error { return s.kernel.DeleteAssociation(a) })
}

func (s espSocket) List() (policies []ipsec.Policy, associations []ipsec.Association, err error) {
	err = s.do(func() error {
		policies, associations, err = s.kernel.List()
		return err
	})
	return policies, associations, err
}

// Watch needs no check, because a real kernel opens another socket for it.
func (s espSocket) Watch(ctx context.Context, changed func(ipsec.Event)) error {
	return s.kernel.Watch(ctx, changed)
}
