package fakehost

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
)

// These are the names that netlink gives the kinds of devices.
const (
	kindLoopback = "device"
	kindBridge   = "bridge"
	kindVeth     = "veth"
	kindTAP      = "tuntap"
	kindDatapath = "openvswitch"
)

// A link is a network device. The mutex of its Machine guards it.
type link struct {
	ns    *netNS
	name  string
	kind  string
	index int
	mac   net.HardwareAddr
	mtu   int
	down  bool

	master *link // the bridge or datapath, or nil
	ports  int   // the number of links whose master is this link
	peer   *link // the other end of a veth pair

	owner   string // the bridge for which a Host has created or taken the device
	foreign bool   // another program has created the device

	// request is the latest attachment of a port, without the addresses and gateways. It is nil for
	// other devices.
	request *hostnet.Attachment
	guest   guest // only for a TAP device with a request

	// networkOmitted is set if a request in this run has named neither a network nor the default network.
	networkOmitted bool

	ipConfig
}

// guest describes the virtual machine behind a TAP device.
type guest struct {
	mac net.HardwareAddr
	// The guest configures its own interface, so these are no addresses and routes of the device.
	addrs             []netip.Prefix
	gateway, gateway6 netip.Addr
}

// addLink creates a device with a random MAC address. The caller must hold m.mu.
func (m *Machine) addLink(ns *netNS, name, kind string, mtu int) *link {
	mac := make(net.HardwareAddr, 6)
	_, _ = rand.Read(mac) // it never fails
	mac[0] = 0x0a         // unicast, locally administered, and no address of a named network

	m.indexes++
	l := &link{ns: ns, name: name, kind: kind, index: m.indexes, mac: mac, mtu: mtu}
	ns.links[name] = l
	return l
}

// addPair creates a veth pair with one end on the host, and returns that end. The caller must hold m.mu.
func (m *Machine) addPair(name string, ns *netNS, peerName string, mtu int) *link {
	l := m.addLink(m.own, name, kindVeth, mtu)
	l.peer = m.addLink(ns, peerName, kindVeth, mtu)
	l.peer.peer = l
	return l
}

// removeLink deletes a device, and the other end of a veth pair. l may be nil. The caller must hold m.mu.
func (m *Machine) removeLink(l *link) {
	if l == nil {
		return
	}

	for _, end := range []*link{l, l.peer} {
		if end == nil {
			continue
		}
		m.unplug(end)
		end.setMaster(nil)
		delete(end.ns.links, end.name)
	}

	if l.ports > 0 {
		for _, port := range l.ns.links {
			if port.master == l {
				port.setMaster(nil)
			}
		}
	}
}

func (l *link) setMaster(master *link) {
	if l.master != nil {
		l.master.ports--
	}
	l.master = master
	if master != nil {
		master.ports++
	}
}

// workloadMAC returns the MAC address of the container or virtual machine behind a port.
func (l *link) workloadMAC() net.HardwareAddr {
	if l.peer != nil {
		return l.peer.mac
	}
	return l.guest.mac
}

// attachment returns the combined result of all calls of Attach for a port.
func (l *link) attachment() hostnet.Attachment {
	a := *l.request
	a.MAC = slices.Clone(l.workloadMAC())
	a.AllowAddresses = slices.Clone(a.AllowAddresses)

	if l.peer == nil {
		a.Addresses = slices.Clone(l.guest.addrs)
		a.Gateway = l.guest.gateway
		a.Gateway6 = l.guest.gateway6
		return a
	}

	a.NetNS = l.peer.ns.path
	a.Addresses = slices.Clone(l.peer.addrs)
	for _, r := range l.peer.routes {
		if r.Gateway.Is4() {
			a.Gateway = r.Gateway
		} else if r.Gateway.Is6() {
			a.Gateway6 = r.Gateway
		}
	}
	return a
}

// describe returns the device as netlink reports it, with the alias that a real Host gives it.
func (l *link) describe() device.Link {
	d := device.Link{Name: l.name, Kind: l.kind, MAC: slices.Clone(l.mac), MTU: l.mtu, Up: !l.down, Index: l.index, PeerNetNS: -1}
	if l.master != nil {
		d.Master = l.master.index
	}
	if l.peer != nil {
		d.Peer = l.peer.index
		if l.peer.ns != l.ns {
			d.PeerNetNS = int(l.peer.ns.serial)
		}
	}

	if l.owner != "" {
		d.Alias = device.AliasPrefix + " " + l.owner + " " + l.name
	}
	if l.guest.mac != nil {
		d.Alias += " " + l.guest.mac.String()
	}
	return d
}

// A Device is a snapshot of a network device.
type Device struct {
	device.Link
	MasterName string
	Addresses  []netip.Prefix
}

func (l *link) snapshot() Device {
	d := Device{Link: l.describe(), Addresses: slices.Clone(l.addrs)}
	if l.master != nil {
		d.MasterName = l.master.name
	}
	return d
}

// Devices returns the devices of a namespace, or of the host if netns is empty, sorted by name.
func (m *Machine) Devices(netns string) (list []Device) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if ns := m.netNS(netns); ns != nil {
		for _, l := range ns.links {
			list = append(list, l.snapshot())
		}
	}
	slices.SortFunc(list, func(a, b Device) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// Device returns a device of the host. The error wraps [device.ErrNoDevice].
func (m *Machine) Device(name string) (Device, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if l := m.own.links[name]; l != nil {
		return l.snapshot(), nil
	}
	return Device{}, fmt.Errorf("%s: %w", name, device.ErrNoDevice)
}

// HasAddress reports whether a device of the host other than the loopback device has an address.
func (m *Machine) HasAddress(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, l := range m.own.links {
		if l.kind != kindLoopback && l.has(addr) {
			return true
		}
	}
	return false
}

// Attachment returns the combined result of all calls of Attach for a port.
func (m *Machine) Attachment(port string) (_ hostnet.Attachment, attached bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if l := m.own.links[port]; l != nil && l.request != nil {
		return l.attachment(), true
	}
	return hostnet.Attachment{}, false
}

// Attachments returns the attachments of a namespace, sorted by port. If netns is empty, it returns
// the TAP devices and the host's own interfaces in named networks.
func (m *Machine) Attachments(netns string) (list []hostnet.Attachment) {
	m.mu.Lock()
	defer m.mu.Unlock()

	ns := m.netNS(netns)
	if ns == nil {
		return nil
	}

	for _, l := range ns.links {
		port := cmp.Or(l.peer, l)
		if port.request != nil {
			list = append(list, port.attachment())
		}
	}
	slices.SortFunc(list, func(a, b hostnet.Attachment) int { return cmp.Compare(a.Port, b.Port) })
	return list
}

// AddTAP creates a TAP device on the host, as a hypervisor does.
func (m *Machine) AddTAP(name string) error {
	const defaultMTU = 1500

	if err := device.CheckNames(name); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.own.links[name] != nil {
		return fmt.Errorf("create TAP device %s: %w", name, syscall.EEXIST)
	}

	tap := m.addLink(m.own, name, kindTAP, defaultMTU)
	tap.foreign = true
	tap.down = true
	return nil
}

// RemovePort deletes a veth pair or the TAP device of a guest, like [device.RemovePort]. It gives the
// TAP device of another program back instead.
func (m *Machine) RemovePort(name string) error {
	m.mu.Lock()
	err := m.removePort(name)
	m.mu.Unlock()

	m.changed(name)
	return err
}

func (m *Machine) removePort(name string) error {
	switch l := m.own.links[name]; {
	case l == nil:
	case l.foreign:
		m.unplug(l)
		l.setMaster(nil)
		l.down = true
		l.owner = ""
		l.request = nil
		l.guest = guest{}
	case l.kind == kindVeth || l.request != nil:
		m.removeLink(l)
	default:
		return fmt.Errorf("removing %s: %w", name, device.ErrWrongKind)
	}
	return nil
}
