package attach

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// protect enforces the access rules of the next record.
func (c *change) protect(ctx context.Context) error {
	c.begin()
	if c.undoing && c.rulesLost { // the previous record would open the port
		return nil
	}

	_, isRequest := c.request()
	opens := !c.prev.Phase.Forwards() && c.next.Restricted()
	changed := !c.prev.SameLists(c.next.Identity) || !slices.Equal(c.prev.Addresses, c.next.Addresses)
	if !c.next.Phase.HasDevice() || !(isRequest || opens || changed) {
		return nil
	}

	// The lists may have outlasted a hypervisor's device, and two ports cannot have the same addresses.
	if c.creating && c.prev.Existing && c.prev.Port != c.next.Port {
		c.m.cfg.Rules.Remove(c.prev.Port)
	}

	// The rules of a new device are written together with its port.
	if c.creating && !c.connected {
		return c.m.cfg.Rules.Set(ctx, c.pending())
	}
	return c.m.cfg.Rules.Set(ctx, c.next)
}

// restoreUnrecordedRules is the part of an undo for a port whose previous record does not describe its rules.
func (c *change) restoreUnrecordedRules(ctx context.Context) error {
	if !c.applied || c.creating {
		return nil
	}

	switch {
	case c.rulesLost && c.prev.Phase.Exists():
		return c.m.cfg.Rules.MarkLost(c.next.Port, c.prev.ID)
	case c.rulesLost: // a guest without a record is known by its port
		return c.m.cfg.Rules.MarkLost(c.next.Port, c.next.Port)
	case c.found() && !c.prev.Phase.HasDevice():
		return c.m.cfg.Rules.Set(ctx, workload.Record{Device: workload.Device{Port: c.next.Port}})
	}
	return nil
}

// configure makes those changes to a container's interface that connect does not make. It comes before
// the disk, because an address must be on the disk while it is in use.
func (c *change) configure(context.Context) error {
	prev, next, kernel := c.prev, c.next, c.m.machine
	if next.Kind() != workload.Container || !prev.Phase.Forwards() || !next.Phase.Forwards() {
		return nil
	}

	var edits []func(path string) error
	replaceGateway := func(old, gateway netip.Addr) {
		if old.IsValid() && old != gateway {
			edits = append(edits, func(path string) error { return kernel.ReplaceGateway(path, next.Port, old, gateway) })
		}
	}
	replaceGateway(prev.Gateway, next.Gateway)
	replaceGateway(prev.Gateway6, next.Gateway6)

	for _, addr := range workload.Without(prev.Addresses, next.Addresses) {
		edits = append(edits, func(path string) error { return kernel.RemoveContainerAddress(path, next.Port, addr) })
	}

	if _, isRequest := c.request(); prev.MTU != next.MTU && !isRequest {
		edits = append(edits, func(path string) error { return kernel.SetContainerMTU(path, next.Port, next.MTU) })
	}

	for _, edit := range edits {
		if err := c.m.inside(next, edit); err != nil {
			return err
		}
	}
	return nil
}

// inside calls f with a path that leads to the namespace of a container. It fails if there is no such path.
func (m *Manager) inside(att workload.Record, f func(path string) error) error {
	if !att.TAP && m.machine.Gone(att.Ref()) {
		return fmt.Errorf("%q: %w: the path no longer leads to the namespace of %s", att.Path(), namespace.ErrNotFound, att.ID)
	}
	return f(att.Path())
}

// needsConnect reports whether the host must be told about the next record's device.
func (c *change) needsConnect() bool {
	prev, next := c.prev, c.next
	if !next.Phase.Forwards() {
		return false
	}

	if _, isRequest := c.request(); isRequest || c.creating {
		return true
	}

	// The host may not know a guest that was found. A container that is back has kept its configuration.
	if !prev.Phase.Forwards() {
		return next.TAP
	}

	sameOptions := prev.Router == next.Router && prev.Hairpin == next.Hairpin && prev.DHCP == next.DHCP && prev.Exposed == next.Exposed
	return !sameOptions || !slices.Equal(prev.Addresses, next.Addresses) || !slices.Equal(prev.AllowAddresses, next.AllowAddresses)
}

// connect creates the device, or completes an existing device.
func (c *change) connect(ctx context.Context) (err error) {
	needed := c.needsConnect()

	// The lists of other workloads may mention the names, and an address must have the names of its new
	// owner before it is used.
	_, isRepair := c.intent.(workload.Repair)
	if needed || (c.next.Phase.Forwards() && !c.isFact() && !isRepair) {
		if err := c.m.cfg.Rules.Sync(ctx, needed); err != nil {
			return err
		}
	}
	if !needed {
		return nil
	}

	endpoint, isEndpoint := c.intent.(workload.Endpoint)
	switch {
	case isEndpoint:
		err = c.prepareEndpoint(ctx, endpoint)
	case c.next.IsHost():
		err = c.connectHost(ctx)
	default:
		err = c.attachDevice(ctx)
	}
	if err != nil {
		return err
	}

	c.connected = true
	if c.creating {
		return c.stage(ctx)
	}
	return c.saveLater(ctx) // the kernel may have reported another MAC address
}

// prepareEndpoint creates a veth pair that a container runtime configures.
func (c *change) prepareEndpoint(ctx context.Context, e workload.Endpoint) (err error) {
	requested, _ := net.ParseMAC(e.MAC) // it may be empty
	c.endpointMAC, err = c.m.cfg.Host.Prepare(ctx, hostnet.Attachment{
		Port:      c.next.Port,
		Interface: e.Peer,
		MAC:       requested,
		Addresses: c.next.Addresses,
		Network:   c.next.NetworkSubnet(),

		DefaultNetwork: !c.next.NetworkSubnet().IsValid(),
		AllowAddresses: c.next.AllowAddresses,
		Router:         c.next.Router,
	})
	return err
}

// connectHost connects the host itself, and records the names of its devices.
func (c *change) connectHost(ctx context.Context) error {
	join := c.m.cfg.Host.JoinNetwork
	if c.next.Exposed {
		join = c.m.cfg.Host.ExposeNetwork
	}

	port, iface, err := join(ctx, c.next.NetworkSubnet(), c.next.Addresses)
	if err != nil {
		return err
	}

	c.next.Port = port
	c.next.Interface = iface
	c.next.MTU = c.m.cfg.MTU
	return nil
}

// attachDevice connects a container or a guest, and records its MAC address.
func (c *change) attachDevice(ctx context.Context) error {
	att := c.next
	a := AttachmentOf(att)
	a.Moved = c.prev.Movable() || (c.move != nil && c.move.Source != nil)
	a.NoMulticastRoute = true

	if request, ok := c.request(); ok {
		a.NoMulticastRoute = request.NoMulticastRoute
		a.IngressQdisc = request.IngressQdisc
		a.MAC, _ = net.ParseMAC(request.MAC) // it may be empty
	}
	if mac, err := net.ParseMAC(att.MAC); err == nil && att.Keep {
		a.MAC = mac
	}

	err := c.m.inside(att, func(path string) error {
		a.NetNS = path
		mac, err := c.m.cfg.Host.Attach(ctx, a)
		if err == nil {
			c.next.MAC = mac.String()
		}
		return err
	})
	if errors.Is(err, hostnet.ErrAttached) && att.Keep {
		return fmt.Errorf("%w (%s keeps its identity)", err, c.m.cfg.Terms.Of(nodeext.TermPark))
	}
	if err != nil {
		return rules.Explain(att, err)
	}

	// The path may have been reused in the meantime.
	return c.m.inside(att, func(string) error { return nil })
}

// AttachmentOf converts a record for package hostnet.
func AttachmentOf(att workload.Record) hostnet.Attachment {
	return hostnet.Attachment{
		Port:          att.Port,
		TAP:           att.TAP,
		Interface:     att.Interface,
		Addresses:     att.Addresses,
		Network:       att.NetworkSubnet(),
		Gateway:       att.Gateway,
		Gateway6:      att.Gateway6,
		FallbackRoute: att.FallbackRoute,
		Hairpin:       att.Hairpin,
		Router:        att.Router,
		Exposed:       att.Exposed,
		DHCP:          att.DHCP,
		Owner:         att.Owner,
		Queues:        att.Queues,
		Existing:      att.Existing,

		AllowAddresses:  att.AllowAddresses,
		NoDefaultGuards: !att.Guarded,

		// The registry has decided, and the node itself cuts off the members of removed and duplicate networks.
		DefaultNetwork: !att.NetworkSubnet().IsValid(),
	}
}

// isSuspended reports whether the port in a record must be down.
func isSuspended(att workload.Record) bool {
	if att.Phase == workload.Closed {
		return true
	}
	return att.CutOff && att.Phase.Forwards() && !att.IsHost()
}

// suspend takes the port down, or brings it up again.
func (c *change) suspend(context.Context) error {
	// No record says whether a device that was just found is down. An earlier attempt to restore its guest leaves it
	// down if the guest's network was still unknown.
	unknown := c.found() && !c.prev.Phase.HasDevice()

	down := isSuspended(c.next)
	if !c.next.Phase.HasDevice() || (down == isSuspended(c.prev) && !unknown) {
		return nil
	}
	return c.m.cfg.Host.Suspend(c.next.Port, down)
}

// disconnect removes the device, or closes it if a hypervisor holds it. It does not need the namespace,
// because removing the host's end of a veth pair removes the other end too.
func (c *change) disconnect(ctx context.Context) error {
	if c.next.Phase != workload.Closed {
		return c.m.detachPort(ctx, c.prev.Device)
	}

	if err := c.suspend(ctx); err != nil {
		return err
	}
	return c.protect(ctx) // the addresses may get another owner
}

// removeDevice reverses the creation of the device in c.prev.
func (c *change) removeDevice(ctx context.Context) error {
	if len(c.m.Siblings(c.prev)) == 0 {
		c.m.machine.Rules.Revert(c.prev.Namespace)
	}
	if err := c.m.detachPort(ctx, c.prev.Device); err != nil {
		return err
	}

	c.dropDevice()
	return nil
}

// detachPort removes a veth pair or a TAP device, if it exists. It only disconnects a hypervisor's device.
func (m *Manager) detachPort(ctx context.Context, d workload.Device) error {
	switch {
	case d.Port == "":
		return nil
	case d.Existing:
		return m.cfg.Host.Release(ctx, d.Port)
	}
	return m.cfg.Host.Detach(ctx, d.Port)
}
