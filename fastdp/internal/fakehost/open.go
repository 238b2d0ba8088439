package fakehost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// These limits are the same as in package wiring.
const (
	MaxTAPMTU   = 65535 - overlay.HeaderLen // a larger MTU is reduced to this value
	minVXLANMTU = 576
	maxVXLANMTU = 65535 - 70
)

// A plan holds the choices of Open.
type plan struct {
	mode     hostnet.Mode
	mtu      int
	fallback string // why a faster mode is not used
	previous *bridge
	stored   wiring.Wiring
}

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

// plan chooses the mode and the MTU. It changes nothing, so every refusal belongs here.
func (m *Machine) plan(c hostnet.Config) (p plan, err error) {
	if p.stored, err = host.LoadWiring(c.Store); err != nil {
		return p, err
	}

	m.mu.Lock()
	p.previous = m.bridges[c.Bridge]
	existing := m.own.links[c.Bridge]
	if p.previous != nil {
		p.mtu = existing.mtu
	}
	ports := m.portsOf(c.Bridge)
	hasMembers := slices.ContainsFunc(ports, func(l *link) bool { return l.request.Network.IsValid() })
	m.mu.Unlock()

	if existing != nil && p.previous == nil {
		return p, fmt.Errorf("bridge %s: %w", c.Bridge, device.ErrWrongKind)
	}
	if mac := overlay.MAC(c.Peer.Name.Bytes()); mac.IsGroup() {
		return p, fmt.Errorf("setting the MAC address of %s to %s: %w", c.Bridge, mac, syscall.EADDRNOTAVAIL)
	}

	p.mtu = cmp.Or(c.MTU, p.mtu, fastdp.DefaultMTU)
	if !c.NoTAP {
		p.mtu = min(p.mtu, MaxTAPMTU)
	}
	if err := host.CheckMTU6(p.mtu); c.IPv6 && err != nil {
		return p, err
	}

	// A real Host remembers its mode and its devices only in its stored state.
	remembers := p.previous != nil && slices.Contains(p.stored.Made, bridgePart(c.Bridge))
	p.mode = c.Mode
	if p.mode == "" && remembers && len(ports) > 0 && p.previous.mode != hostnet.ModeBridgedVXLAN && !c.NoTAP {
		p.mode = p.previous.mode
	}
	if err := m.chooseMode(&p, c); err != nil {
		return p, err
	}

	direct := p.mode == hostnet.ModeFastdp
	if p.previous != nil && !remembers && direct != (p.previous.mode == hostnet.ModeFastdp) {
		return p, fmt.Errorf("bridge %s: %w; %w", c.Bridge, device.ErrWrongKind, wiring.ErrLeftover)
	}
	if direct && hasMembers && c.Networks.IsValid() {
		return p, fmt.Errorf("isolate the attached members of named networks: %w", host.ErrBypassed)
	}
	return p, m.checkNames(c, p.mode)
}

// checkNames returns an error if a workload or another program has a device name that a mode needs.
func (m *Machine) checkNames(c hostnet.Config, mode hostnet.Mode) error {
	names := wiring.NamesFor(c.Bridge)
	needed := []string{names.TAP}
	switch {
	case mode == hostnet.ModeBridge && c.NoTAP:
		needed = []string{names.Inner, names.PacketPair}
	case mode == hostnet.ModeBridgedFastdp:
		needed = append(needed, names.Inner, names.DatapathPair, names.Datapath)
	case mode == hostnet.ModeBridgedVXLAN:
		needed = append(needed, names.Anchor, names.DatapathPair)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range needed {
		if l := m.own.links[name]; l != nil && (l.owner != c.Bridge || l.request != nil) {
			return fmt.Errorf("the network device %s exists already; remove or rename the device", name)
		}
	}
	return nil
}

// chooseMode checks p.mode, or chooses the best mode that the kernel supports if p.mode is empty.
func (m *Machine) chooseMode(p *plan, c hostnet.Config) error {
	errNoOpenVSwitch := fmt.Errorf("no Open vSwitch: %w", errors.ErrUnsupported)
	errNoVXLAN := fmt.Errorf("tunnels on a Linux bridge: %w", errors.ErrUnsupported)

	switch {
	case hasOpenVSwitch(p.mode) && m.cfg.NoOpenVSwitch:
		return fmt.Errorf("mode %s: %w", p.mode, errNoOpenVSwitch)

	case p.mode == hostnet.ModeBridgedVXLAN:
		if err := m.objectToVXLAN(c); err != nil {
			p.mode, p.fallback = hostnet.ModeBridge, err.Error()
		} else if m.cfg.NoVXLAN {
			return fmt.Errorf("mode %s: %w", p.mode, errNoVXLAN)
		}

	case p.mode != "":

	case c.NoTAP:
		p.mode = hostnet.ModeBridge

	case p.mtu >= MaxTAPMTU:
		p.mode, p.fallback = hostnet.ModeBridge, "the bridge's MTU is too large for kernel tunnels"

	case !m.cfg.NoOpenVSwitch:
		p.mode = hostnet.ModeBridgedFastdp

	default:
		p.mode = hostnet.ModeBridgedVXLAN
		err := m.objectToVXLAN(c)
		if m.cfg.NoVXLAN || p.mtu < minVXLANMTU || p.mtu > maxVXLANMTU {
			err = cmp.Or(err, errNoVXLAN)
		}
		if err != nil {
			p.mode, p.fallback = hostnet.ModeBridge, fmt.Sprintf("%v; %v", errNoOpenVSwitch, err)
		}
	}
	return nil
}

// objectToVXLAN is like [host.CheckVXLAN], which would probe the real kernel.
func (m *Machine) objectToVXLAN(c hostnet.Config) error {
	if c.CheckVXLAN != nil {
		if err := c.CheckVXLAN(); err != nil {
			return err
		}
	}
	if c.Peer.Encrypted && m.cfg.NoESP {
		return fmt.Errorf("kernel cannot encrypt tunnels: %w", errNoESP)
	}
	return nil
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
