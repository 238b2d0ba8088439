package cni

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/containernetworking/cni/pkg/skel"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// addDelegated attaches a container with the delegate's addresses, and adds the attachment to result.
// After a failure, it removes the interface and returns the addresses to the delegate.
func (c *config) addDelegated(ctx context.Context, args *skel.CmdArgs, r api.AttachRequest, result *types100.Result) error {
	if _, err := c.delegate.find(args); err != nil {
		return err
	}
	// A delegate refuses a repeated ADD, and the cleanup would then release an address that is in use.
	if hasInterface(args.Netns, args.IfName) {
		return fmt.Errorf("the container already has an interface %s", args.IfName)
	}

	if c.delegate.needsInterface() {
		if err := c.attachWithoutAddress(ctx, r); err != nil {
			return err
		}
	}

	// Without the marker, a later DEL merely reports more errors, so ADD need not fail.
	m := c.marker(args.ContainerID, args.IfName)
	heldBefore := m.exists()
	warn(m.create())

	l, err := c.delegate.allocate(ctx, args)
	delegateFailed := err != nil && ctx.Err() == nil // after a timeout, it may have allocated
	if err == nil {
		err = c.attachLease(ctx, r, l, result)
	}
	if err == nil {
		return nil
	}

	// A delegate that fails ADD and DEL with the same error has not got as far as allocating. It
	// refuses the configuration or the arguments, or cannot reach its own daemon.
	errUndo := c.undoAdd(ctx, args)
	refused := delegateFailed && errUndo != nil && errUndo.Error() == err.Error()
	if errUndo == nil || (refused && !heldBefore) {
		errUndo = m.remove()
	}

	warn(errUndo) // the runtime gets the error of ADD, and then sends DEL itself
	return err
}

// attachWithoutAddress creates the interface for a delegate that needs it. The request has
// everything that affects the container's protection, so that the daemon can refuse it.
func (c *config) attachWithoutAddress(ctx context.Context, r api.AttachRequest) error {
	r.NoAddress = true
	r.DefaultRoute = false
	r.Resolver = false
	r.Names = nil
	r.Service = ""

	err := awaitAddon(func() error {
		_, err := c.attach(ctx, r)
		return err
	})
	if err != nil {
		return c.failure(err)
	}
	return nil
}

// attachLease gives the container the addresses and routes of a lease, and adds the attachment to result.
// The daemon claims the addresses, so it refuses an address that the overlay already uses.
func (c *config) attachLease(ctx context.Context, r api.AttachRequest, l lease, result *types100.Result) error {
	routes := l.routes(r.DefaultRoute)
	if c.delegate.needsInterface() && !r.DefaultRoute { // the routes are the DHCP server's choice, and not the user's
		routes = slices.DeleteFunc(routes, isDefault)
	}

	r.Addresses, r.AllowNetworkAddress = l.addrs, true
	// The host may have no address in the delegate's subnet, so it is the gateway only on request.
	r.DefaultRoute = r.DefaultRoute && c.DefaultRoute != nil && len(routes) == 0

	// The daemon would create a new interface, through which the delegate could not renew the lease.
	if c.delegate.needsInterface() && !hasInterface(r.NetNS, r.Interface) {
		return fmt.Errorf("the interface %s was removed while it waited for its address", r.Interface)
	}

	att, err := c.attachAndExpose(ctx, r)
	if err != nil {
		return err
	}
	if routes, err = addRoutes(r.NetNS, att, routes); err != nil {
		return err
	}

	first := len(result.IPs)
	describe(result, att, r.NetNS)
	for _, ours := range result.IPs[first:] {
		i := slices.IndexFunc(l.IPs, func(ip *types100.IPConfig) bool { return ip.Address.IP.Equal(ours.Address.IP) })
		if i >= 0 && ours.Gateway == nil {
			ours.Gateway = l.IPs[i].Gateway
		}
	}
	result.Routes = append(result.Routes, routes...)
	if !l.DNS.IsEmpty() && !att.Resolver.IsValid() {
		result.DNS = l.DNS
	}
	return nil
}

// undoAdd cleans up after a failed ADD, even if that ADD has used up the time of ctx.
func (c *config) undoAdd(ctx context.Context, args *skel.CmdArgs) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()

	release := func() error { return c.delegate.release(ctx, args) }
	detach := func() error {
		// Without an interface, the addresses can be released even if the daemon is down.
		if !hasInterface(args.Netns, args.IfName) {
			return nil
		}
		// The container has never run, so its addresses need no grace period.
		return c.detachWith(ctx, api.DetachRequest{ID: c.id(args.ContainerID, args.IfName)})
	}
	return c.delegate.tearDown(release, detach)
}

func hasInterface(netns, name string) bool {
	return namespace.Do(netns, func() error {
		_, err := net.InterfaceByName(name)
		return err
	}) == nil
}
