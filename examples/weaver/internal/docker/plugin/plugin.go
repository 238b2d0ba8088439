// Package plugin implements the "weavemesh" network driver and IPAM driver, using version 1 of
// Docker's plugin protocol. It reaches the overlay only through the [Network] interface. Section 2
// of docs/protocol/weavenet-docker.md describes the protocol.
package plugin

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

// Name is the name of both drivers.
const Name = "weavemesh"

// Network is the drivers' interface to the overlay. Its methods are called concurrently.
type Network interface {
	Addresses
	Networks
	Endpoints

	// CallFailed is called when a call has failed, and returns the error for Docker. Docker sends no event
	// for a failed start, but it stores the error with the container.
	CallFailed(error) error
}

// Addresses is the part of a [Network] that manages the addresses of both IP families.
type Addresses interface {
	// Subnets returns the overlay's address range and the default subnet for new networks.
	Subnets() (all, standard netip.Prefix, err error)
	// Subnets6 is like Subnets for IPv6. It may have to wait for other hosts.
	Subnets6(ctx context.Context) (all, standard netip.Prefix, err error)
	// Allocate allocates an address in within, which is a part of subnet. It waits until an address is
	// free or ctx is canceled. The container's name is empty before Docker 29.
	Allocate(ctx context.Context, container string, subnet, within netip.Prefix) (netip.Addr, error)
	// Claim reserves an address chosen by the user, with the prefix length of its network.
	Claim(ctx context.Context, addr netip.Prefix) error
	// Free frees an address, which need not be allocated.
	Free(ctx context.Context, addr netip.Addr) error
}

// Networks is the part of a [Network] that connects Docker networks to named networks. A Docker network selects
// one with the IPAM option or the driver option [driveropt.NetworkKey].
//
// A ticket is the gateway that Docker lists for a Docker network that only its driver options have assigned to
// a network. The name "" stands for the default network.
type Networks interface {
	// NamedSubnet returns the IPv4 or IPv6 subnet of a network, and creates the network if necessary. If
	// want is valid, it fails unless that is the subnet.
	NamedSubnet(ctx context.Context, name string, want netip.Prefix, v6 bool) (netip.Prefix, error)
	// NameOf returns the name of the network whose subnet contains all of p, or "".
	NameOf(p netip.Prefix) string

	// Creating is called with the ID of a new Docker network, and the name of its named network. If it
	// returns an error, Docker does not create the network.
	Creating(ctx context.Context, id, name string) error
	// Deleted is called with the ID of any Docker network that was removed, or whose creation has failed.
	Deleted(id string)

	// RequiresSelection reports whether to refuse a new Docker network that selects no network. If it
	// returns false, new pools are compatible with Weave Net, and only the IPAM option can isolate them.
	RequiresSelection() bool
	// Bind stores the network of a ticket. It fails if the ticket is bound to another network.
	Bind(ticket netip.Addr, name string) error
	// Bound returns the network of a ticket. It fails if the ticket is unknown.
	Bound(ctx context.Context, ticket netip.Addr) (name string, err error)
	// Unbind forgets a ticket, which need not be known.
	Unbind(ticket netip.Addr) error
}

// Endpoints is the part of a [Network] that manages the interfaces of containers. The methods are listed
// in the order in which the driver calls them.
type Endpoints interface {
	// Postpone fails if Join could not learn the labels of a container in a network now. Join would be too late
	// for that: after a failed join, Docker 29 removes the network from the container's settings.
	Postpone(ctx context.Context, network string) error
	// Connect creates a port for a container. It returns the MAC address of the other end, which Docker moves to the container.
	Connect(ctx context.Context, e Endpoint) (net.HardwareAddr, error)
	// Join applies the labels of a container before it gets an interface. An error keeps it from starting.
	Join(context.Context, Join) (Routing, error)
	// Configured is called at least once after Docker has joined an endpoint. Since Docker 28, the
	// interface is complete by then, and a starting container has no process yet.
	Configured(endpoint string)
	// Disconnect removes the port of an endpoint, which need not exist. The address stays reserved.
	Disconnect(ctx context.Context, endpoint string) error
}

// Endpoint is a container's interface on a network.
type Endpoint struct {
	ID       string           // hexadecimal
	Address  netip.Prefix     // IPv4, unless the network has only IPv6
	Address6 netip.Prefix     // set on a network with both IP families
	MAC      net.HardwareAddr // nil lets the driver choose

	// AllowAddresses and Router exempt the container from the address guard, as in api.AttachRequest.
	AllowAddresses []netip.Prefix
	Router         bool
}

// Join describes a container that is about to get an endpoint's interface.
type Join struct {
	Network, Endpoint string // Docker's IDs
	NetNS             string // the path of the namespace, which Docker may not have created yet
	PublishesPorts    bool
	Multicast         driveropt.Multicast
}

// Routing has the routes that Docker is to give a container. The zero value leaves them to Docker.
type Routing struct {
	NoBridge          bool           // Docker must not connect the container to docker_gwbridge
	Gateway, Gateway6 netip.Addr     // the next hops of its default routes, or zero
	Multicast         []netip.Prefix // the groups for which the container uses this endpoint
}

// portIDs is the number of characters of an endpoint's ID in the names of its devices.
const portIDs = 9

// HostPort returns the name of the host's end of an endpoint's veth pair.
func HostPort(endpoint string) string { return "vethwl" + endpoint[:min(portIDs, len(endpoint))] }

// ContainerPort returns the name that the container's end of the veth pair has until Docker moves
// and renames it.
func ContainerPort(endpoint string) string { return "vethwg" + endpoint[:min(portIDs, len(endpoint))] }

// Options stores network options, which Docker sends only when it creates a network.
type Options interface {
	Load(network string) driveropt.Options
	Save(network string, o driveropt.Options) error
	Forget(network string) error
}

const (
	// addressTimeout limits the time for an address. Meanwhile, Docker answers no requests for the container. After a reboot the
	// allocator may need 20 s, and a start that has failed is repeated only if the container has a restart policy.
	addressTimeout = 30 * time.Second
	maxBody        = 1 << 20
)

type driver struct {
	net     Network
	options Options
	log     *slog.Logger

	offers  atomic.Int32 // how often the default subnet was offered since a network was last created
	offered sync.Map     // the IDs of the named networks' pools that were offered since then

	// joining holds the driveropt.Options of endpoints by ID, because Docker passes them only to CreateEndpoint.
	joining sync.Map
}

// Handler returns the handler for Docker's requests.
func Handler(n Network, o Options, log *slog.Logger) http.Handler {
	return (&driver{net: n, options: o, log: log}).routes()
}

func (d *driver) routes() *http.ServeMux {
	mux := http.NewServeMux()
	for method, out := range constant {
		mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, _ *http.Request) { write(w, http.StatusOK, out) })
	}
	call(d, mux, "NetworkDriver.CreateNetwork", d.createNetwork)
	call(d, mux, "NetworkDriver.DeleteNetwork", d.deleteNetwork)
	call(d, mux, "NetworkDriver.CreateEndpoint", d.createEndpoint)
	call(d, mux, "NetworkDriver.DeleteEndpoint", d.deleteEndpoint)
	call(d, mux, "NetworkDriver.Join", d.join)
	call(d, mux, "NetworkDriver.EndpointOperInfo", d.endpointInfo)
	call(d, mux, "IpamDriver.RequestPool", d.requestPool)
	call(d, mux, "IpamDriver.RequestAddress", d.requestAddress)
	call(d, mux, "IpamDriver.ReleaseAddress", d.releaseAddress)
	return mux
}

var empty = struct{}{}

// The address spaces of the IPAM driver, by which the network driver recognizes its pools.
const localSpace, globalSpace = "weavelocal", "weaveglobal"

// constant are the methods with a constant answer.
var constant = map[string]any{
	"Plugin.Activate": map[string][]string{"Implements": {"NetworkDriver", "IpamDriver"}},

	"NetworkDriver.GetCapabilities": map[string]string{"Scope": "local"},
	"NetworkDriver.Leave":           empty,
	"NetworkDriver.DiscoverNew":     empty,
	"NetworkDriver.DiscoverDelete":  empty,

	"IpamDriver.GetCapabilities":         map[string]bool{"RequiresMACAddress": false, "RequiresRequestReplay": false},
	"IpamDriver.GetDefaultAddressSpaces": map[string]string{"LocalDefaultAddressSpace": localSpace, "GlobalDefaultAddressSpace": globalSpace},
	"IpamDriver.ReleasePool":             empty,
}

// call adds a method. Docker shows the text of an error to the user.
func call[In any](d *driver, mux *http.ServeMux, method string, f func(context.Context, In) (any, error)) {
	mux.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
		var in In
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
		if err == nil {
			err = json.Unmarshal(body, &in)
		}
		if err != nil {
			write(w, http.StatusBadRequest, failure{fmt.Sprintf("invalid request: %v", err)})
			return
		}
		out, err := f(r.Context(), in)
		if err != nil && r.Context().Err() != nil { // the daemon is stopping, and the relay repeats the call for the next run
			write(w, http.StatusServiceUnavailable, failure{err.Error()})
			return
		}
		if err != nil {
			write(w, http.StatusInternalServerError, failure{strings.ReplaceAll(d.net.CallFailed(err).Error(), "\n", "; ")})
			return
		}
		write(w, http.StatusOK, out)
	})
}

// failure is the answer with an error, for both kinds of drivers if the status is not 200.
type failure struct{ Err string }

func write(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1.2+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // an error means that Docker has closed the connection
}

// checkID returns an error for an endpoint ID that cannot be part of a device name.
func checkID(id string) error {
	if len(id) < portIDs || strings.Trim(id, "0123456789abcdef") != "" {
		return fmt.Errorf("invalid endpoint ID %q", id)
	}
	return nil
}
