package device

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

const (
	// portWait is the maximum time to wait for a new port. It is normally up at once, or within a second if both ends of the pair
	// happen to have the same index.
	portWait = 1500 * time.Millisecond
	portPoll = time.Millisecond
)

// Attach connects a container to a bridge with a veth pair. If an earlier call has created the pair, it adds what is missing and
// corrects what differs. It announces new addresses to neighbours.
//
// If it fails, or ctx ends, it removes the pair or the addresses that it has added. The error wraps [namespace.ErrNotFound] or
// [namespace.ErrOwn] if the namespace does not exist or is that of the host, [ErrNoDevice] if the bridge does not exist, [ErrWrongKind] if
// the container has an interface of the same name that is connected neither to a.HostName nor to the bridge, [ErrAttached] if it is connected to the bridge by a
// port other than a.HostName, and [ErrRouted] if a default route is requested and the container has a different one.
func Attach(ctx context.Context, a Attachment) (Attached, error) {
	if a.Interface == "" {
		a.Interface = DefaultInterface
	}
	if err := a.Check(); err != nil {
		return Attached{}, err
	}
	bridge, err := a.master()
	if err != nil {
		return Attached{}, err
	}
	a.MTU = cmp.Or(a.MTU, bridge.Attrs().MTU)
	a.PortMTU = cmp.Or(a.PortMTU, a.MTU)
	ns, err := namespace.OpenContainer(a.NetNS)
	if err != nil {
		return Attached{}, err
	}
	defer ns.Close()

	at := attacher{Attachment: a, bridge: bridge, ns: ns}
	if err := at.attach(ctx); err != nil {
		return Attached{}, failed(errors.Join(err, at.undo.run()), "attaching %s", a.NetNS)
	}
	return at.done, nil
}

// master returns the bridge, or the datapath's own device.
func (a Attachment) master() (netlink.Link, error) {
	kind := "bridge"
	if a.Join != nil {
		kind = "openvswitch"
	}
	link, err := linkOfType(a.Bridge, kind)
	return link, failed(err, "bridge %s", a.Bridge)
}

// attacher holds the state of a call of Attach.
type attacher struct {
	Attachment
	bridge netlink.Link
	ns     *namespace.Handle
	host   netlink.Link // the port of the bridge
	done   Attached
	undo   rollback
}

func (at *attacher) attach(ctx context.Context) error {
	err := at.find()
	if errors.Is(err, ErrNoDevice) {
		err = at.create()
	}
	if err == nil {
		err = at.join()
	}
	if err != nil {
		return err
	}
	if err := at.ns.Do(at.configure); err != nil {
		return err
	}
	if !at.done.Created { // create has handled the addresses of a new interface
		if err := at.forgetPreviousOwners(at.done.Added); err != nil {
			return err
		}
	}
	// A new interface without addresses must work too, because its DHCP client is slow to repeat a lost request.
	if at.done.Created || len(at.done.Added) != 0 {
		if err := at.waitForPort(ctx); err != nil {
			return err
		}
		if err := at.ns.Do(func() error { return at.announce(ctx) }); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// find finds the pair of an earlier call. The host's end may have been removed from the bridge meanwhile, or belong to another
// bridge of the same owner.
func (at *attacher) find() error {
	host, err := hostEnd(at.ns, at.Interface)
	if err != nil {
		return err
	}
	name, elsewhere := host.Attrs().Name, joined(at.Interface, host, at.bridge)
	owner, _ := describe(host).Made()
	switch free := host.Attrs().MasterIndex == 0; {
	case name == at.HostName && (elsewhere == nil || free || at.Owner != "" && owner == at.Owner):
		at.host = host
		return nil
	case elsewhere != nil:
		return elsewhere
	}
	return fmt.Errorf("%w, via port %s instead of %s", ErrAttached, name, at.HostName)
}

// create creates the pair, with one end in the container.
func (at *attacher) create() error {
	if err := at.forgetPreviousOwners(at.Addresses); err != nil {
		return err
	}
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.Alias = at.HostName, at.MTU, aliasOf(at.Owner, at.HostName)
	veth := netlink.NewVeth(attrs)
	veth.PeerName = at.Interface
	veth.PeerHardwareAddr = at.MAC
	veth.PeerNamespace = netlink.NsFd(at.ns.Fd())
	if err := netlink.LinkAdd(veth); err != nil {
		if _, other := linkOfType(at.HostName, "veth"); (other == nil || isGuestTAP(at.HostName)) && errors.Is(err, os.ErrExist) {
			err = fmt.Errorf("%w: port %s leads to another interface (%w)", ErrAttached, at.HostName, err)
		}
		return failed(prereq.Explain(err, prereq.Basics), "creating the veth pair %s, %s", at.HostName, at.Interface)
	}
	at.undo.add(func() error { return remove(at.HostName, "veth") })
	at.done.Created = true
	// Otherwise each port would add IPv6 routes to the host, and make every listing of its routes slower.
	stayOut(at.HostName)
	host, err := linkByName(at.HostName)
	at.host = host
	return err
}

// join adds the host's end to the bridge or datapath, unless it is already a port.
func (at *attacher) join() error {
	if at.Protect != nil {
		if err := at.Protect(at.host.Attrs().Index); err != nil {
			return err
		}
	}
	master := at.bridge.Attrs().Index
	if _, err := at.port().configure(describe(at.host), master); err != nil {
		return err
	}
	if at.Join == nil || at.host.Attrs().MasterIndex == master {
		return nil
	}
	return failed(at.Join(at.HostName), "adding %s to %s", at.HostName, at.Bridge)
}

// configure configures the container's end. Like the following steps, it runs in the container's namespace.
func (at *attacher) configure() error {
	containerEnd, err := linkByName(at.Interface)
	if err != nil {
		return err
	}
	at.done.MAC = containerEnd.Attrs().HardwareAddr
	if containerEnd.Attrs().MTU != at.MTU {
		if err := netlink.LinkSetMTU(containerEnd, at.MTU); err != nil {
			return failed(err, "setting the MTU of %s to %d", at.Interface, at.MTU)
		}
	}
	hastenNeighbours(at.Interface)
	if slices.ContainsFunc(at.Addresses, is6) {
		prepareIPv6(at.Interface)
	}
	for _, addr := range at.Addresses {
		added, err := addAddress(containerEnd, addr)
		if err != nil {
			return failed(err, "adding address %s", addr)
		}
		if added {
			at.done.Added = append(at.done.Added, addr)
			at.undo.add(func() error { return at.ns.Do(func() error { return removeAddress(containerEnd, addr) }) })
		}
	}
	if err := netlink.LinkSetUp(containerEnd); err != nil {
		return failed(err, "bringing %s up", at.Interface)
	}
	return at.addRoutes(containerEnd)
}

// waitForPort waits until the bridge forwards frames of the new port, at most for portWait.
func (at *attacher) waitForPort(ctx context.Context) (err error) {
	await(ctx, func() bool {
		var host netlink.Link
		host, err = netlink.LinkByIndex(at.host.Attrs().Index)
		return err != nil || host.Attrs().OperState == netlink.OperUp
	})
	return cmp.Or(failed(err, "waiting for %s", at.HostName), ctx.Err())
}

// await polls until done returns true, ctx ends, or portWait has passed.
func await(ctx context.Context, done func() bool) {
	for end := time.Now().Add(portWait); !done() && ctx.Err() == nil && time.Now().Before(end); {
		time.Sleep(portPoll)
	}
}

// announce announces the new addresses to neighbours, which would otherwise learn them later.
func (at *attacher) announce(ctx context.Context) error {
	containerEnd, err := linkByName(at.Interface)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(at.done.Added, is6) {
		awaitIPv6(ctx, containerEnd, at.done.Added)
	}
	for _, addr := range at.done.Added {
		_ = announce(containerEnd, addr.Addr())
	}
	return nil
}

// rollback is a list of functions that reverse the steps done so far.
type rollback []func() error

func (r *rollback) add(step func() error) { *r = append(*r, step) }

// run reverses the steps, the last one first.
func (r *rollback) run() error {
	var errs []error
	for _, step := range slices.Backward(*r) {
		errs = append(errs, step())
	}
	return errors.Join(errs...)
}

// forgetPreviousOwners deletes the conntrack entries of addresses that a container is given.
func (a Attachment) forgetPreviousOwners(list []netip.Prefix) error {
	if a.Moved {
		return nil
	}
	var addrs []netip.Addr
	for _, p := range list {
		addrs = append(addrs, p.Addr())
	}
	return conntrack.Forget(addrs, false)
}
