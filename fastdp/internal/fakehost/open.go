package fakehost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/odp"
)

// Open is like [hostnet.Open].
func (m *Machine) Open(c hostnet.Config) (*Host, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c.Bridge = cmp.Or(c.Bridge, hostnet.DefaultBridge)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))

	lock, err := m.Lock(c.Bridge)
	if err != nil {
		return nil, err
	}
	h, err := m.open(c)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	h.lock = lock
	return h, nil
}

func (m *Machine) open(c hostnet.Config) (*Host, error) {
	if err := m.Faults.take(OpOpen); err != nil {
		return nil, err
	}
	p, err := m.plan(c)
	if err != nil {
		return nil, err
	}

	if err := storeBridge(c, p); err != nil {
		return nil, err
	}
	if err := m.removeLeftovers(p.stored, c.Bridge); err != nil {
		return nil, err
	}

	if old := p.previous; old != nil && old.mode != p.mode {
		old.closeSockets()
		if err := m.removeTunnels(old); err != nil {
			return nil, err
		}
	}
	if name := datapathName(c.Bridge, p.mode); hasOpenVSwitch(p.mode) {
		if err := m.ensureDatapath(name); err != nil {
			return nil, fmt.Errorf("datapath %s: %w", name, err)
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	b := m.wire(c, p)
	h := newHost(b, c, p)
	m.adoptPorts(h)
	m.hosts[b.name] = h
	return h, nil
}

func hasOpenVSwitch(mode hostnet.Mode) bool {
	return mode == hostnet.ModeBridgedFastdp || mode == hostnet.ModeFastdp
}

// datapathName returns [hostnet.Status.Datapath].
func datapathName(bridge string, mode hostnet.Mode) string {
	switch mode {
	case hostnet.ModeFastdp:
		return bridge
	case hostnet.ModeBridgedFastdp:
		return wiring.NamesFor(bridge).Datapath
	case hostnet.ModeBridgedVXLAN:
		return wiring.NamesFor(bridge).Anchor
	}
	return ""
}

// portsOf returns the ports that the hosts of a bridge have attached. The caller must hold m.mu.
func (m *Machine) portsOf(bridge string) (ports []*link) {
	for _, l := range m.own.links {
		if l.request != nil && l.owner == bridge {
			ports = append(ports, l)
		}
	}
	return ports
}

// wire creates the devices of a mode, and removes those of the previous mode. The caller must hold m.mu.
func (m *Machine) wire(c hostnet.Config, p plan) *bridge {
	b := p.previous
	if b == nil {
		b = &bridge{machine: m, name: c.Bridge, names: wiring.NamesFor(c.Bridge)}
		m.bridges[b.name] = b
	}

	kind := kindBridge
	if p.mode == hostnet.ModeFastdp {
		kind = kindDatapath
	}
	master := m.own.links[b.name]
	if master == nil || master.kind != kind {
		m.removeLink(master)
		master = m.addLink(m.own, b.name, kind, p.mtu)
	}
	mac := c.Peer.Name.Bytes()
	master.mac = mac[:]
	master.mtu = p.mtu
	master.owner = b.name

	// No state depends on the devices between the bridge and the switch, so they can be replaced.
	m.removeUplinks(b)
	add := func(name, kind string, master *link) *link {
		l := m.addLink(m.own, name, kind, p.mtu)
		l.owner = b.name
		l.setMaster(master)
		return l
	}
	addPair := func(name, peer string, master, peerMaster *link) {
		l := add(name, kindVeth, master)
		l.peer = add(peer, kindVeth, peerMaster)
		l.peer.peer = l
	}

	switch {
	case p.mode == hostnet.ModeBridge && c.NoTAP:
		addPair(b.names.Inner, b.names.PacketPair, master, nil)
	case p.mode == hostnet.ModeBridgedFastdp:
		datapath := add(b.names.Datapath, kindDatapath, nil)
		addPair(b.names.Inner, b.names.DatapathPair, master, datapath)
		add(b.names.TAP, kindTAP, datapath)
	case p.mode == hostnet.ModeBridgedVXLAN:
		addPair(b.names.Anchor, b.names.DatapathPair, nil, nil)
		add(b.names.TAP, kindTAP, master)
	default:
		add(b.names.TAP, kindTAP, master)
	}

	if b.mode != p.mode {
		b.mode = p.mode
		b.path = b.newPath()
	}
	return b
}

func (b *bridge) newPath() dataPath {
	switch {
	case hasOpenVSwitch(b.mode):
		return openVSwitch{b, b.mode == hostnet.ModeFastdp}
	case b.mode == hostnet.ModeBridgedVXLAN:
		return newVXLAN(b)
	}
	return userSpace{b}
}

// removeUplinks removes the devices between a bridge and the switch. The caller must hold m.mu.
func (m *Machine) removeUplinks(b *bridge) {
	for _, name := range []string{b.names.TAP, b.names.Inner, b.names.Anchor, b.names.Datapath} {
		if l := m.own.links[name]; l != nil && l.owner == b.name && l.request == nil {
			m.removeLink(l)
		}
	}
}

// adoptPorts connects the ports of previous runs to the bridge of a new Host, and brings them up. The
// caller must hold m.mu.
func (m *Machine) adoptPorts(h *Host) {
	b := h.bridge
	for _, a := range h.cfg.Attached {
		if a.Port == "" {
			continue
		}
		h.records[a.Port] = true
		if l := m.own.links[a.Port]; l != nil && l.request != nil && l.owner != b.name {
			m.unplug(l)
			l.owner = b.name
		}
	}

	for _, l := range m.portsOf(b.name) {
		h.records[l.name] = true
		l.down = false
		l.networkOmitted = false
		l.mtu = h.status.MTU
		l.setMaster(m.own.links[b.name])
	}
}

// RemoveBridge removes a bridge with its datapath, tunnels and ESP state, like wiring.Reset. The ports
// of the workloads stay.
func (m *Machine) RemoveBridge(name string) error {
	m.mu.Lock()
	b := m.bridges[name]
	m.mu.Unlock()
	if b == nil {
		return nil
	}

	b.closeSockets()
	if err := m.removeTunnels(b); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.removeUplinks(b)
	m.removeLink(m.own.links[name])
	delete(m.bridges, name)
	return nil
}

func (m *Machine) ensureDatapath(name string) error {
	return m.withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
		_, err := conn.Datapath(ctx, name)
		if errors.Is(err, os.ErrNotExist) {
			_, err = conn.CreateDatapath(ctx, odp.DatapathSpec{Name: name})
		}
		return err
	})
}

// removeTunnels removes the datapath of a bridge, and then the encryption of its tunnels. The caller
// must hold the lock of the bridge.
func (m *Machine) removeTunnels(b *bridge) error {
	if hasOpenVSwitch(b.mode) {
		err := m.withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
			dp, err := conn.Datapath(ctx, datapathName(b.name, b.mode))
			if err != nil {
				return err
			}
			return conn.DeleteDatapath(ctx, dp.Index)
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove the datapath of %s: %w", b.name, err)
		}
	}
	return m.resetEncryption(b)
}

// resetEncryption removes the ESP state for the tunnels of a bridge.
func (m *Machine) resetEncryption(b *bridge) (err error) {
	if b.protected == nil {
		return nil
	}

	for _, port := range b.protected() {
		err = errors.Join(err, ipsec.Reset(m.ESP(), port))
	}
	if err == nil {
		b.protected = nil
	}
	return err
}
