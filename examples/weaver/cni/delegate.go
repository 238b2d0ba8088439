package cni

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/internal/host/namespace"
)

// A delegate is another IPAM plugin, such as host-local, that allocates a network's addresses. It
// receives every command with our own configuration and environment. The empty name means that the
// daemon allocates the addresses.
type delegate string

// delegateOf returns the IPAM plugin of a configuration. It ignores mistakes, which ADD reports.
func delegateOf(config []byte) delegate {
	var c struct {
		IPAM struct{ Type string }
	}
	_ = json.Unmarshal(config, &c)
	name := input.Trim(c.IPAM.Type)
	if slices.Contains([]string{"weaver", Name, IPAMName}, strings.ToLower(name)) {
		return ""
	}
	return delegate(name)
}

// check returns an error if the delegate cannot be run.
func (d delegate) check() error {
	path, err := invoke.FindInPath(string(d), filepath.SplitList(os.Getenv("CNI_PATH")))
	if err != nil {
		return invalid("ipam.type: %v", err)
	}
	plugin, errPlugin := os.Stat(path)
	self, errSelf := os.Stat("/proc/self/exe")
	if errPlugin == nil && errSelf == nil && os.SameFile(plugin, self) { // it would delegate to itself without end
		return invalid("ipam.type: %q is this plugin; omit the key", d)
	}
	return nil
}

// call passes a command that has no result to the delegate, if there is a delegate.
func (d delegate) call(ctx context.Context, command func(context.Context, string, []byte, invoke.Exec) error, args *skel.CmdArgs) error {
	if d == "" {
		return nil
	}
	if err := d.check(); err != nil {
		return err
	}
	return d.failure(command(ctx, string(d), args.StdinData, nil))
}

// failure adds the delegate's name to its error, and keeps the error's code.
func (d delegate) failure(err error) error {
	if err == nil {
		return nil
	}
	code := types.ErrInternal
	if e, ok := errors.AsType[*types.Error](err); ok {
		code = e.Code
	}
	return types.NewError(code, "IPAM plugin "+string(d), err.Error())
}

// A lease is the result of a delegate's ADD.
type lease struct {
	types100.Result
	addrs []netip.Prefix // the addresses of IPs
}

// allocate runs the delegate's ADD.
func (d delegate) allocate(ctx context.Context, args *skel.CmdArgs) (lease, error) {
	versioned, err := invoke.DelegateAdd(ctx, string(d), args.StdinData, nil)
	if err != nil {
		return lease{}, d.failure(err)
	}
	result, err := types100.NewResultFromResult(versioned)
	if err != nil {
		return lease{}, d.failure(err)
	}
	l, err := newLease(*result)
	return l, d.failure(err)
}

func newLease(result types100.Result) (lease, error) {
	l := lease{Result: result}
	if slices.Contains(l.IPs, nil) || slices.Contains(l.Routes, nil) {
		return l, errors.New("an element of a list in the result is null")
	}
	if len(l.IPs) == 0 {
		return l, errors.New("the result has no address")
	}
	for _, ip := range l.IPs {
		addr, err := netip.ParsePrefix(ip.Address.String())
		if err != nil {
			return l, err
		}
		l.addrs = append(l.addrs, addr)
	}
	return l, nil
}

// gateway returns the lease's gateway for the IP family of dst, or nil.
func (l lease) gateway(dst net.IP) net.IP {
	for _, ip := range l.IPs {
		if ip.Gateway != nil && sameFamily(ip.Gateway, dst) {
			return ip.Gateway
		}
	}
	return nil
}

// routes returns the lease's routes with their next hops. If it has no routes and defaultRoute is
// true, routes returns a default route via each of its gateways.
func (l lease) routes(defaultRoute bool) (routes []*types.Route) {
	for _, r := range l.Routes {
		routes = append(routes, withGateway(r, l.gateway(r.Dst.IP)))
	}
	if len(routes) > 0 || !defaultRoute {
		return routes
	}
	for _, everywhere := range []net.IPNet{everywhere4, everywhere6} {
		if gateway := l.gateway(everywhere.IP); gateway != nil {
			routes = append(routes, &types.Route{Dst: everywhere, GW: gateway})
		}
	}
	return routes
}

// addDelegated attaches a container with the delegate's addresses, and adds the attachment to result.
// The daemon claims the addresses, so it refuses an address that the overlay already uses. After a
// failure, the addresses are returned to the delegate.
func (c *config) addDelegated(ctx context.Context, args *skel.CmdArgs, r api.AttachRequest, result *types100.Result) (err error) {
	if err := c.delegate.check(); err != nil {
		return err
	}
	// A delegate refuses a repeated ADD, and the cleanup would then release an address that is in use.
	if hasInterface(args.Netns, args.IfName) {
		return fmt.Errorf("the container already has an interface %s", args.IfName)
	}
	inUse := false
	defer func() {
		if err != nil && !inUse {
			c.delegate.release(ctx, args)
		}
	}()
	l, err := c.delegate.allocate(ctx, args)
	if err != nil {
		return err
	}
	routes := l.routes(r.DefaultRoute)
	r.Addresses, r.AllowNetworkAddress = l.addrs, true
	// The host may have no address in the delegate's subnet, so it is the gateway only on request.
	r.DefaultRoute = r.DefaultRoute && c.DefaultRoute != nil && len(routes) == 0
	att, err := c.attachAndExpose(ctx, r)
	if err != nil {
		return err
	}
	if routes, err = addRoutes(args.Netns, att, routes); err != nil {
		errDetach := c.detach(ctx, r.ID)
		inUse = errDetach != nil
		return errors.Join(err, errDetach)
	}
	first := len(result.IPs)
	describe(result, att, args.Netns)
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

// release runs the delegate's DEL after a failed ADD, even if that ADD has used up the time of ctx.
func (d delegate) release(ctx context.Context, args *skel.CmdArgs) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := d.call(ctx, invoke.DelegateDel, args); err != nil {
		fmt.Fprintln(os.Stderr, "weaver:", err) // the runtime gets the error of ADD, and then sends DEL itself
	}
}

func hasInterface(netns, name string) bool {
	return namespace.Do(netns, func() error {
		_, err := net.InterfaceByName(name)
		return err
	}) == nil
}
