package fakehost

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// maxBridgePorts is the limit of a Linux bridge.
const maxBridgePorts = 1023

// An attacher holds the state of one call of Attach.
type attacher struct {
	hostnet.Attachment
	host   *Host
	onHost bool // the interface stays in the host's own namespace

	// find sets these fields.
	ns   *netNS // of the interface; nil for a TAP device
	port *link  // nil if the port does not exist yet
}

// Attach connects a container or a virtual machine, and returns its MAC address.
func (h *Host) Attach(ctx context.Context, a hostnet.Attachment) (net.HardwareAddr, error) {
	at := attacher{Attachment: a, host: h}
	return at.attach(ctx)
}

// JoinNetwork gives the host an interface in a named network.
func (h *Host) JoinNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	if !network.IsValid() {
		return "", "", errors.New("hostnet: JoinNetwork requires a subnet")
	}

	port, iface = netmac.HostNames(network)
	a := hostnet.Attachment{Port: port, Interface: iface, Addresses: addrs, Network: network, Router: true, NoMulticastRoute: true}
	at := attacher{Attachment: a, host: h, onHost: true}
	_, err = at.attach(ctx)
	return port, iface, err
}

func (at *attacher) attach(ctx context.Context) (net.HardwareAddr, error) {
	h := at.host
	at.Interface = cmp.Or(at.Interface, device.DefaultInterface)
	if err := cmp.Or(h.checkOpen(), at.Validate(), ctx.Err()); err != nil {
		return nil, err
	}

	defer h.machine.changed(at.Port)
	mac, err := at.connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("attach %s: %w", at.Port, err)
	}
	return mac, nil
}

// connect runs every step that can fail before it changes the machine, except for the addresses and
// routes, which apply undoes itself.
func (at *attacher) connect(ctx context.Context) (_ net.HardwareAddr, err error) {
	h, m := at.host, at.host.machine
	if err := at.chooseMAC(); err != nil {
		return nil, err
	}

	m.mu.Lock()
	err = at.find()
	m.mu.Unlock()
	if err != nil {
		return nil, err
	}

	if err := m.Faults.take(OpAttach); err != nil {
		return nil, err
	}
	if at.Protect != nil {
		if err := at.Protect(); err != nil {
			return nil, err
		}
	}

	if h.status.Mode == hostnet.ModeFastdp {
		d := h.datapath.Load()
		if d == nil {
			return nil, fmt.Errorf("mode %s requires a call of NewDatapath", hostnet.ModeFastdp)
		}

		isNew := at.port == nil
		defer func() {
			if err != nil && isNew {
				err = errors.Join(err, d.RemovePort(context.WithoutCancel(ctx), at.Port))
			}
		}()
		if err := d.AddPort(ctx, at.Port); err != nil {
			return nil, err
		}
	}

	// The workload may have exited while the mutex was free.
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := cmp.Or(ctx.Err(), h.checkOpen(), at.find()); err != nil {
		return nil, err
	}
	return at.apply()
}

// chooseMAC sets the MAC address for a new interface, unless any address will do.
func (at *attacher) chooseMAC() (err error) {
	c := &at.host.cfg
	if cause := at.host.unisolated(); at.Network.IsValid() && cause != nil {
		return fmt.Errorf("this host cannot isolate network %s: %w", at.Network, cause)
	}
	if at.Existing {
		if err := host.CheckExistingRequest(device.Attachment{HostName: at.Port, MAC: at.MAC, Addresses: at.Addresses}, c.Networks, at.Network); err != nil {
			return err
		}
	}

	at.MAC, err = netmac.Choose(c.Networks, at.Network, at.Addresses, at.MAC)
	return err
}

// find looks up the devices, and returns the error with which a real host would refuse the request.
// The caller must hold the mutex of the machine.
func (at *attacher) find() error {
	m, b := at.host.machine, at.host.bridge
	at.port = m.own.links[at.Port]

	if at.Existing {
		if err := at.host.checkExisting(at.port); err != nil {
			return err
		}
	}

	if err := at.checkMembership(); err != nil {
		return err
	}

	attached := at.port != nil && at.port.request != nil
	switch {
	case attached && at.port.down:
		return errors.New("the port is suspended; detach it first")
	case attached && at.port.request.Network != at.Network:
		return fmt.Errorf("%w to another network, via port %s", device.ErrAttached, at.Port)
	}

	find := at.findPair
	if at.TAP {
		find = at.findTAP
	}
	if err := find(); err != nil {
		return err
	}

	if master := m.own.links[b.name]; !attached && master.kind == kindBridge && master.ports >= maxBridgePorts {
		return device.ErrBridgeFull
	}
	return nil
}

// checkMembership refuses a request that shows a forgotten Attachment.Network, in this port or in another port.
func (at *attacher) checkMembership() error {
	if !at.host.cfg.Networks.IsValid() || (at.DefaultNetwork && !at.Network.IsValid()) {
		return nil
	}

	p := netmac.Port{Name: at.Port, Addresses: at.Addresses, Network: at.Network}
	return netmac.CheckMembership(p, func(yield func(netmac.Port) bool) {
		for _, l := range at.host.machine.portsOf(at.host.bridge.name) {
			if l.down {
				continue
			}
			other := netmac.Port{Name: l.name, Network: l.request.Network, Default: !l.networkOmitted}
			if l.networkOmitted {
				other.Addresses = l.attachment().Addresses
			}
			if !yield(other) {
				return
			}
		}
	})
}

func (at *attacher) findPair() (err error) {
	m, port := at.host.machine, at.port

	at.ns = m.own
	if !at.onHost {
		if at.ns, err = m.container(at.NetNS); err != nil {
			return err
		}
	}

	iface := at.ns.links[at.Interface]
	switch {
	case iface == nil && port == nil:
		return nil
	case iface == nil && (port.kind == kindVeth || port.request != nil):
		return fmt.Errorf("%w: port %s leads to another interface (%w)", device.ErrAttached, at.Port, syscall.EEXIST)
	case iface == nil:
		return fmt.Errorf("creating the veth pair %s, %s: %w", at.Port, at.Interface, syscall.EEXIST)
	case iface.peer == nil || iface.peer.owner != at.host.bridge.name:
		return fmt.Errorf("%s does not lead to %s: %w", at.Interface, at.host.bridge.name, device.ErrWrongKind)
	case iface.peer != port:
		return fmt.Errorf("%w, via port %s instead of %s", device.ErrAttached, iface.peer.name, at.Port)
	}
	return nil
}

func (at *attacher) findTAP() error {
	port := at.port
	if at.Existing {
		if port != nil && port.request != nil && at.MAC != nil && !bytes.Equal(at.MAC, port.guest.mac) {
			return fmt.Errorf("%w with the MAC address %s; detach it first", device.ErrAttached, port.guest.mac)
		}
		return nil
	}

	switch {
	case port == nil:
		return nil
	case port.guest.mac == nil || port.owner != at.host.bridge.name:
		return fmt.Errorf("%w: another device has this name", device.ErrAttached)
	}
	return guestOptions(at.Attachment).CheckChange(guestOptions(*port.request))
}

func guestOptions(a hostnet.Attachment) device.GuestOptions {
	return device.GuestOptions{DHCP: a.DHCP, Owner: a.Owner, Queues: a.Queues, Existing: a.Existing}
}

// CheckExisting returns an error unless an attachment could take the existing device with a name.
func (h *Host) CheckExisting(port string) error {
	if err := host.CheckExistingRequest(device.Attachment{HostName: port}, netip.Prefix{}, netip.Prefix{}); err != nil {
		return err
	}

	h.machine.mu.Lock()
	defer h.machine.mu.Unlock()
	if err := h.checkExisting(h.machine.own.links[port]); err != nil {
		return fmt.Errorf("attach TAP device %s: %w", port, err)
	}
	return nil
}

// checkExisting is like [device.CheckExisting]. l is nil if the device does not exist.
func (h *Host) checkExisting(l *link) error {
	switch {
	case l == nil && h.machine.cfg.AssumeTAPs:
		return nil
	case l == nil:
		return errors.New("the device does not exist; the hypervisor must create it first")
	case l.kind != kindTAP:
		return errors.New("it is not a TAP device")
	case l.owner == "":
		return nil
	case l.owner != h.bridge.name || l.request == nil || !(l.foreign || l.request.Existing):
		return fmt.Errorf("%w: the device belongs to bridge %s", device.ErrAttached, l.owner)
	}
	return nil
}

// apply creates or updates the devices. The caller must hold the mutex of the machine.
func (at *attacher) apply() (net.HardwareAddr, error) {
	h, m := at.host, at.host.machine

	apply := at.applyPair
	if at.TAP {
		apply = at.applyTAP
	}
	if err := apply(); err != nil {
		return nil, err
	}

	request := at.Attachment
	request.Addresses = nil
	request.Gateway = netip.Addr{}
	request.Gateway6 = netip.Addr{}
	request.MAC = nil
	request.Protect = nil // the results of Attachments stay comparable with reflect.DeepEqual
	request.AllowAddresses = slices.Clone(request.AllowAddresses)
	if old := at.port.request; old != nil {
		request.Owner = old.Owner
		request.Queues = cmp.Or(request.Queues, old.Queues)
	}

	port := at.port
	port.request = &request
	port.owner = h.bridge.name
	port.mtu = h.status.MTU
	port.down = false
	port.networkOmitted = !at.Network.IsValid() && !at.DefaultNetwork
	port.setMaster(m.own.links[h.bridge.name])
	h.records[port.name] = true
	return slices.Clone(port.workloadMAC()), nil
}

func (at *attacher) applyPair() error {
	m, mtu := at.host.machine, at.host.status.MTU

	created := at.port == nil
	if created {
		at.port = m.addPair(at.Port, at.ns, at.Interface, mtu)
		if at.MAC != nil {
			at.port.peer.mac = slices.Clone(at.MAC)
		}
	}

	iface := at.port.peer
	iface.mtu = mtu
	before := iface.ipConfig
	err := iface.configure(at.Attachment)
	if err != nil && created {
		m.removeLink(at.port)
	} else if err != nil {
		iface.restore(before)
	}
	return err
}

func (at *attacher) applyTAP() error {
	m := at.host.machine
	if at.port == nil {
		at.port = m.addLink(m.own, at.Port, kindTAP, at.host.status.MTU)
	}

	g := &at.port.guest
	if g.mac == nil {
		g.mac = slices.Clone(at.MAC)
	}
	if g.mac == nil {
		g.mac = netmac.Guest(at.host.cfg.Peer.Name.String(), at.Port)
	}

	for _, addr := range at.Addresses {
		if !slices.Contains(g.addrs, addr) {
			g.addrs = append(g.addrs, addr)
		}
	}
	g.gateway = cmp.Or(at.Gateway, g.gateway)
	g.gateway6 = cmp.Or(at.Gateway6, g.gateway6)
	return nil
}
