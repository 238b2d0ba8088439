package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// genericOptions is the key of the options that the user gives with --opt.
const genericOptions = "com.docker.network.generic"

type networkRequest struct {
	NetworkID          string
	Options            map[string]any
	IPv4Data, IPv6Data []struct{ AddressSpace, Pool, Gateway string }
}

// remedy shows how to select the IPAM driver and a named network.
const remedy = "add `--ipam-driver " + Name + " --ipam-opt " + driveropt.NetworkKey + "=NAME`, " +
	"or in a Compose file `ipam: {driver: " + Name + "}` and `driver_opts: {" + driveropt.NetworkKey + ": NAME}`"

func (d *driver) createNetwork(ctx context.Context, r networkRequest) (any, error) {
	d.offers.Store(0)
	d.offered.Clear()
	for _, pool := range append(r.IPv4Data, r.IPv6Data...) {
		if pool.AddressSpace != "" && pool.AddressSpace != localSpace && pool.AddressSpace != globalSpace {
			return nil, errors.New("without our IPAM driver, every host would allocate the same addresses; " + remedy)
		}
	}
	generic, _ := r.Options[genericOptions].(map[string]any)
	given := textOptions(generic)
	if err := accesslabel.CheckOptions(given); err != nil {
		return nil, err
	}
	for key := range given {
		if exemption.DockerOptions.Resembles(key) {
			return nil, fmt.Errorf("%s is not an option of a network; pass --network name=NETWORK,driver-opt=%[1]s=VALUE to docker run", key)
		}
		if key != driveropt.MulticastKey && key != driveropt.PrefixKey && !driveropt.IsSelection(key) {
			d.log.Warn("Docker network option ignored", "network", r.NetworkID, "option", key)
		}
	}
	options, err := driveropt.OfNetwork(given)
	if err != nil {
		return nil, err
	}
	selection, err := driveropt.Select(given)
	if err != nil {
		return nil, err
	}
	if err := d.options.Save(r.NetworkID, options); err != nil {
		return nil, err
	}
	if err := d.selectNetwork(ctx, r, selection); err != nil {
		return nil, errors.Join(err, d.options.Forget(r.NetworkID))
	}
	return empty, nil
}

// textOptions returns the options that the user may have given, whose values are always strings.
func textOptions(options map[string]any) map[string]string {
	texts := map[string]string{}
	for key, value := range options {
		if text, ok := value.(string); ok {
			texts[key] = text
		}
	}
	return texts
}

func (d *driver) deleteNetwork(_ context.Context, r networkRequest) (any, error) {
	d.net.Deleted(r.NetworkID)
	return empty, d.options.Forget(r.NetworkID)
}

type endpointRequest struct {
	NetworkID, EndpointID string
	SandboxKey            string // only for Join
	Options               map[string]any
	Interface             endpointInterface
}

func (r endpointRequest) publishesPorts() bool {
	ports, _ := r.Options["com.docker.network.portmap"].([]any)
	return len(ports) > 0
}

type endpointInterface struct{ Address, AddressIPv6, MacAddress string }

// createEndpoint creates the port. The answer may contain only what Docker did not ask for.
func (d *driver) createEndpoint(ctx context.Context, r endpointRequest) (any, error) {
	if err := checkID(r.EndpointID); err != nil {
		return nil, err
	}
	given := textOptions(r.Options)
	if err := accesslabel.CheckOptions(given); err != nil {
		return nil, err
	}
	options, err := d.options.Load(r.NetworkID).WithEndpoint(given)
	if err != nil {
		return nil, err
	}
	exempt, err := exemption.DockerOptions.Parse(given)
	if err != nil {
		return nil, err
	}
	address, err := netip.ParsePrefix(r.Interface.Address)
	address6, _ := netip.ParsePrefix(r.Interface.AddressIPv6) // zero on a network without IPv6
	e := Endpoint{ID: r.EndpointID, Address: address, Address6: address6, AllowAddresses: exempt.AllowAddresses, Router: exempt.Router}
	switch {
	case r.Interface.Address == "" && address6.Addr().Is6():
		e.Address, e.Address6 = address6, netip.Prefix{}
	case err != nil || !address.Addr().Is4():
		return nil, fmt.Errorf("the endpoint needs an IPv4 address, not %q", r.Interface.Address)
	}
	if wanted := r.Interface.MacAddress; wanted != "" {
		if e.MAC, err = net.ParseMAC(wanted); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	if err := d.net.Postpone(ctx, r.NetworkID); err != nil {
		return nil, err
	}
	mac, err := d.net.Connect(ctx, e)
	if err != nil {
		return nil, err
	}
	d.joining.Store(r.EndpointID, options)
	var fill endpointInterface
	if e.MAC == nil {
		fill.MacAddress = mac.String()
	}
	return struct{ Interface endpointInterface }{fill}, nil
}

func (d *driver) deleteEndpoint(ctx context.Context, r endpointRequest) (any, error) {
	if err := checkID(r.EndpointID); err != nil {
		return nil, err
	}
	d.joining.Delete(r.EndpointID)
	return empty, d.net.Disconnect(ctx, r.EndpointID)
}

type (
	joinAnswer struct {
		InterfaceName interfaceName
		StaticRoutes  []staticRoute `json:",omitempty"`
		Gateway       netip.Addr    `json:",omitzero"`
		GatewayIPv6   netip.Addr    `json:",omitzero"`
		// DisableGatewayService keeps Docker from connecting the container to its own bridge.
		DisableGatewayService bool `json:",omitempty"`
	}
	interfaceName struct {
		SrcName, DstPrefix string
		DstName            string `json:",omitempty"` // Docker 29 still ignores it, and numbers DstPrefix
	}
	staticRoute struct {
		Destination netip.Prefix
		RouteType   int
	}
)

// connected is the type of a route without a next hop.
const connected = 1

// join tells Docker which interface to move to the container. Without a gateway in the answer, Docker connects the container to
// its own bridge as well, for the default route and published ports.
func (d *driver) join(ctx context.Context, r endpointRequest) (any, error) {
	if err := checkID(r.EndpointID); err != nil {
		return nil, err
	}
	options := d.options.Load(r.NetworkID) // in case the daemon has restarted since CreateEndpoint
	if own, known := d.joining.LoadAndDelete(r.EndpointID); known {
		options = own.(driveropt.Options)
	}

	routing, err := d.net.Join(ctx, Join{
		Network:        r.NetworkID,
		Endpoint:       r.EndpointID,
		NetNS:          r.SandboxKey,
		PublishesPorts: r.publishesPorts(),
		Multicast:      options.Multicast,
	})
	if err != nil {
		return nil, err
	}

	a := joinAnswer{
		InterfaceName:         interfaceName{ContainerPort(r.EndpointID), cmp.Or(options.Prefix, "ethwe"), options.Interface},
		Gateway:               routing.Gateway,
		GatewayIPv6:           routing.Gateway6,
		DisableGatewayService: routing.NoBridge,
	}
	for _, destination := range routing.Multicast {
		a.StaticRoutes = append(a.StaticRoutes, staticRoute{destination, connected})
	}
	return a, nil
}

// endpointInfo has no information for Docker. The call matters because it follows each join.
func (d *driver) endpointInfo(_ context.Context, r endpointRequest) (any, error) {
	d.net.Configured(r.EndpointID)
	return map[string]any{"Value": empty}, nil
}
