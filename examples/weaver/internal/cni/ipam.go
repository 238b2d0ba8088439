package cni

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
)

// IPAMName is the type of Weave Net's IPAM plugin. Under this name, the program only allocates
// addresses, for another plugin such as bridge or macvlan. As in Weave Net, the addresses belong to
// the container ID.
const IPAMName = "weave-ipam"

// allocate implements ADD of the IPAM plugin.
func allocate(ctx context.Context, args *skel.CmdArgs) error {
	c, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	r, err := c.request()
	if err != nil {
		return err
	}
	if slices.Contains(c.IPAM.Routes, nil) {
		return invalid("ipam.routes: an element is null")
	}
	var addr netip.Prefix
	err = awaitAddon(func() (err error) {
		addr, err = c.address(ctx, http.MethodPost, args.ContainerID, r.Subnet)
		return err
	})
	if err != nil {
		return c.failure(err)
	}
	ip := net.IPNet{IP: addr.Addr().AsSlice(), Mask: net.CIDRMask(addr.Bits(), addr.Addr().BitLen())}
	return types.PrintResult(&types100.Result{
		CNIVersion: types100.ImplementedSpecVersion,
		IPs:        []*types100.IPConfig{{Address: ip, Gateway: c.IPAM.Gateway}},
		Routes:     c.IPAM.Routes,
	}, c.CNIVersion)
}

// checkAllocation implements CHECK of the IPAM plugin.
func checkAllocation(ctx context.Context, args *skel.CmdArgs) error {
	c, err := parseConfig(args.StdinData)
	if err != nil {
		return err
	}
	r, err := c.request()
	if err == nil {
		_, err = c.address(ctx, http.MethodGet, args.ContainerID, r.Subnet)
	}
	return err
}

// release implements DEL of the IPAM plugin. It succeeds if the container has no address.
func release(ctx context.Context, args *skel.CmdArgs) error {
	n, err := parseNetwork(args.StdinData)
	if err != nil {
		return err
	}
	err = awaitAddon(func() error {
		_, err := n.client().WeaveNet(ctx, http.MethodDelete, "/ip/"+args.ContainerID)
		return err
	})
	if err == nil || api.CodeOf(err) == api.CodeNoAddresses {
		return nil
	}
	return n.failure(err)
}

// address allocates (POST) or looks up (GET) an owner's address in a subnet, or in the default
// subnet if subnet is the zero value.
func (n network) address(ctx context.Context, method, owner string, subnet netip.Prefix) (netip.Prefix, error) {
	path := "/ip/" + owner
	if subnet.IsValid() {
		path += "/" + subnet.String()
	}
	text, err := n.client().WeaveNet(ctx, method, path)
	if err != nil {
		return netip.Prefix{}, err
	}
	first, _, _ := strings.Cut(strings.TrimSpace(text), " ")
	addr, err := netip.ParsePrefix(first)
	if err != nil {
		return addr, fmt.Errorf("no address for %s: the daemon responded %q", owner, text)
	}
	return addr, nil
}

// expose gives the host an address that containers in subnet can use as their gateway, unless the
// host already has one. Weave Net's plugin does the same, so its users never run "weave expose".
func (n network) expose(ctx context.Context, subnet netip.Prefix) error {
	report, err := n.client().ReportOf(ctx, api.Query{Bridge: true})
	if err != nil {
		return err
	}
	if slices.ContainsFunc(report.Bridge.Addresses, func(p netip.Prefix) bool { return !subnet.IsValid() || p.Overlaps(subnet) }) {
		return nil
	}
	addr, err := n.address(ctx, http.MethodPost, "weave:expose", subnet)
	if err == nil {
		_, err = n.client().WeaveNet(ctx, http.MethodPost, "/expose/"+addr.String()+"?route=false")
	}
	return err
}

// exposesHost reports whether ADD calls expose. A cluster's add-on exposes its node itself.
func (n network) exposesHost() bool { return calledAs(Name) && n.Socket != ClusterSocket }
