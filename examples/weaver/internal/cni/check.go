package cni

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// state describes an interface in a container, either as expected or as found.
type state struct {
	mac      string
	addrs    []netip.Prefix
	gateways []netip.Addr // of default routes
}

// check implements the command CHECK. It compares the earlier result with the state of the daemon and of the container.
func check(ctx context.Context, args *skel.CmdArgs) error {
	c, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	told, err := c.previous()
	if err != nil {
		return err
	}
	if told == nil {
		return invalid("prevResult is missing")
	}
	if err := c.delegate.call(ctx, commandCheck, args); err != nil {
		return err
	}
	id := c.id(args.ContainerID, args.IfName)
	report, err := c.client().ReportOf(ctx, api.Query{Containers: []string{id}})
	if err != nil {
		return c.failure(err)
	}
	i := slices.IndexFunc(report.Attachments, func(att api.Attachment) bool { return att.ID == id })
	if i < 0 {
		return fmt.Errorf("the daemon does not know %s", id)
	}
	want, err := expected(told, report.Attachments[i], args.IfName, args.Netns, c.delegate != "")
	if err != nil {
		return err
	}
	got, err := look(args.IfName, args.Netns)
	if err != nil {
		return err
	}
	return compare(want, got, args.IfName)
}

// expected returns the state of our interface according to an earlier result. It fails if the daemon has a different state. It
// ignores default routes by other gateways, which belong to other plugins. If the addresses
// came from a delegate, only the result knows their gateways.
func expected(told *types100.Result, att api.Attachment, iface, netns string, delegated bool) (want state, err error) {
	inside := slices.IndexFunc(told.Interfaces, func(i *types100.Interface) bool {
		return i.Name == iface && i.Sandbox == netns
	})
	if inside < 0 {
		return want, invalid("prevResult has no interface %s in %s", iface, netns)
	}
	want.mac = told.Interfaces[inside].Mac
	gateways := []netip.Addr{att.Gateway, att.Gateway6}
	for _, ip := range told.IPs {
		if ip.Interface == nil || *ip.Interface != inside {
			continue
		}
		addr, err := netip.ParsePrefix(ip.Address.String())
		if err != nil {
			return want, invalid("prevResult: %v", err)
		}
		if !slices.Contains(att.Addresses, addr) {
			return want, fmt.Errorf("%s does not own the address %s; it owns %v", att.ID, addr, att.Addresses)
		}
		want.addrs = append(want.addrs, addr)
		if gateway, ok := netip.AddrFromSlice(ip.Gateway); ok && delegated {
			gateways = append(gateways, gateway.Unmap())
		}
	}
	for _, route := range told.Routes {
		for _, gateway := range gateways {
			if ones, _ := route.Dst.Mask.Size(); ones == 0 && route.Table == nil && gateway.IsValid() && route.GW.Equal(gateway.AsSlice()) {
				want.gateways = append(want.gateways, gateway)
			}
		}
	}
	return want, nil
}

// look returns the state of the interface in the container.
func look(name, netns string) (got state, err error) {
	path, err := namespace.Resolve(netns)
	if err != nil {
		return got, err
	}
	err = namespace.Do(path, func() error {
		iface, err := net.InterfaceByName(name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if iface.Flags&net.FlagUp == 0 {
			return fmt.Errorf("%s is down", name)
		}
		got.mac = iface.HardwareAddr.String()
		v4, err4 := device.Addresses(name)
		v6, err6 := device.Addresses6(name)
		got.addrs = append(v4, v6...)
		got.gateways, err = device.Gateways(name)
		return errors.Join(err4, err6, err)
	})
	return got, err
}

// compare returns an error if something expected is missing. Additional addresses and routes are no error: the container or other
// plugins may have added them.
func compare(want, got state, iface string) error {
	if want.mac != got.mac {
		return fmt.Errorf("%s has the MAC address %s, not %s", iface, got.mac, want.mac)
	}
	for _, addr := range want.addrs {
		if !slices.Contains(got.addrs, addr) {
			return fmt.Errorf("%s lacks the address %s; it has %v", iface, addr, got.addrs)
		}
	}
	for _, gateway := range want.gateways {
		if !slices.Contains(got.gateways, gateway) {
			return fmt.Errorf("%s has no default route via %s", iface, gateway)
		}
	}
	return nil
}

// status implements the command STATUS. It fails if no container can be attached now.
func status(ctx context.Context, args *skel.CmdArgs) error {
	c, err := parseConfig(args.StdinData)
	if err == nil {
		_, err = c.request()
	}
	if err != nil {
		return err
	}
	if err := c.delegate.call(ctx, commandStatus, args); err != nil {
		return err
	}
	if cninode.StampIsFresh(c.Socket) { // only the Kubernetes add-on writes the stamp
		return nil
	}
	report, err := c.client().ReportOf(ctx, api.Query{Bridge: true, Allocation: true})
	if err == nil && c.Socket == ClusterSocket {
		err = c.client().Ready(ctx)
	}
	why := blockReason(report, c.wantsDefaultRoute() && !c.exposesHost() && c.NamedNetwork == "") // a host joins named networks on demand
	if c.delegate != "" {
		why = "" // the container needs neither the daemon's allocator nor the host's address
	}
	if err != nil {
		why = err.Error()
	}
	if why != "" {
		return types.NewError(types.ErrPluginNotAvailable, "network "+c.Name, why)
	}
	return nil
}

// blockReason returns why no container can be attached, or "" if that is possible. An allocator in state idle is no reason: the
// first request for an address starts the bootstrap.
func blockReason(r api.Report, defaultRoute bool) string {
	s := r.IPAM
	switch {
	case s == nil && r.IPv6 == nil:
		return "address allocation is disabled: the daemon runs without --ipalloc-range"
	case s != nil && s.NotGiving != "" && (s.State != "idle" || s.Released):
		return s.NotGiving
	case s != nil && s.FreeIPs == 0 && len(s.PendingAllocates) > 0:
		return s.State
	case defaultRoute && len(r.Bridge.Addresses) == 0:
		return cmp.Or(r.Bridge.Trouble, `the host has no address on the overlay (yet): launch the daemon with --expose, or set "defaultRoute" to false`)
	}
	return ""
}
