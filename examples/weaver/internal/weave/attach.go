package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Attachment describes how to attach a container.
type Attachment struct {
	Container        string
	Addresses        []string // as arguments of the command
	WithoutDNS       bool
	NoMulticastRoute bool
	RewriteHosts     bool
	ExtraHosts       []string // NAME:IP, for RewriteHosts

	// AllowAddresses and Router are as in [api.AttachRequest].
	AllowAddresses []netip.Prefix
	Router         bool
}

// Attach connects a container to the overlay, and returns the addresses for the arguments.
func (h Host) Attach(ctx context.Context, a Attachment) ([]netip.Prefix, error) {
	c, err := h.findRunning(ctx, a.Container)
	if err := cmp.Or(err, c.InvalidRules); err != nil {
		return nil, err
	}
	if c.HostsPath == "" {
		a.RewriteHosts = false
	}

	// A parked or restarted container already has addresses, which must outlast a failure.
	before, err := h.allocatedTo(ctx, c.ID)
	if err != nil {
		return nil, err
	}

	addrs, err := h.obtain(ctx, c.ID, a.Addresses)
	if errors.Is(err, api.ErrNoDaemon) {
		needsDaemon := c.AllowFrom+c.AllowTo != "" || a.Router || len(a.AllowAddresses) > 0 // only the daemon can store these
		if addrs, fixed := fixedAddresses(a.Addresses); fixed && !needsDaemon {
			return addrs, h.attachAlone(ctx, c, addrs, a.NoMulticastRoute)
		}
	}
	if err == nil && a.RewriteHosts {
		err = container.RewriteHosts(c, addrs, a.ExtraHosts)
	}
	if err == nil {
		request := api.AttachRequest{NetNS: c.NetNS, ID: c.ID, Addresses: addrs, NoMulticastRoute: a.NoMulticastRoute}
		request.AllowFrom, request.AllowTo = c.AllowFrom, c.AllowTo
		request.StoredLists = c.StoredLists
		request.AllowAddresses, request.Router = a.AllowAddresses, a.Router
		request.AllowNetworkAddress = !h.Client.Strict
		if name := c.FQDN(); !a.WithoutDNS && h.inDomain(ctx, name) {
			request.Names = []string{name}
		}
		_, err = h.Client.Attach(ctx, request)
	}
	if err != nil {
		return nil, errors.Join(err, h.freeUnused(context.WithoutCancel(ctx), c, before))
	}
	return addrs, nil
}

// freeUnused frees the addresses of a container that could not be attached, except the addresses that it
// had before. It asks the daemon for them, because a request that was canceled may have allocated an address.
func (h Host) freeUnused(ctx context.Context, c container.Container, before []netip.Addr) error {
	if found, err := device.ContainersIn(c.NetNS, h.Bridge); err != nil || len(found) > 0 {
		return nil // it may be using the addresses, or has ended, which the daemon notices itself
	}

	addrs, err := h.allocatedTo(ctx, c.ID)
	for _, addr := range addrs {
		if !slices.Contains(before, addr) {
			_, errFree := h.Client.WeaveNet(ctx, http.MethodDelete, fmt.Sprintf("/ip/%s/%s", c.ID, addr))
			err = errors.Join(err, errFree)
		}
	}
	return err
}

// fixedAddresses returns the addresses if no argument asks for an allocated one.
func fixedAddresses(args []string) (list []netip.Prefix, fixed bool) {
	for _, arg := range args {
		addr, err := parseAddress(arg)
		if err != nil {
			return nil, false
		}
		list = append(list, addr)
	}
	return list, len(list) > 0
}

// attachAlone connects a container while no daemon runs. The next daemon adopts it.
func (h Host) attachAlone(ctx context.Context, c container.Container, addrs []netip.Prefix, noMulticast bool) error {
	port := device.HostName(fmt.Sprint(c.PID))
	if existing, err := device.PortOf(c.NetNS, device.DefaultInterface, h.Bridge); err == nil && existing != "" {
		port = existing
	}
	_, err := device.Attach(ctx, device.Attachment{
		Bridge: h.Bridge, NetNS: c.NetNS, HostName: port, Addresses: addrs, NoMulticastRoute: noMulticast, Owner: h.Bridge,
	})
	return err
}

// Detach removes addresses from a container, and its interface with the last one. It returns the addresses for the arguments.
func (h Host) Detach(ctx context.Context, ref string, args []string) ([]netip.Prefix, error) {
	c, err := h.findRunning(ctx, ref)
	if err != nil {
		return nil, err
	}
	addrs, err := h.recorded(ctx, c.ID, args)
	if err != nil || len(addrs) == 0 {
		return nil, err
	}
	err = h.Client.Detach(ctx, api.DetachRequest{ID: c.ID, Addresses: addrs})
	if errors.Is(err, api.ErrNotAttached) {
		err = nil
	}
	return addrs, err
}

// inDomain reports whether a container's host name is meant for the overlay's DNS. A host name in another
// domain has other purposes, and the daemon would warn about it.
func (h Host) inDomain(ctx context.Context, name string) bool {
	if name == "" {
		return false
	}
	domain, err := h.Client.WeaveNet(ctx, http.MethodGet, "/domain")
	return err != nil || strings.HasSuffix(strings.ToLower(name)+".", "."+domain) // without DNS, the name is only a label
}
