// Package docker connects Docker containers to the overlay. It handles containers on networks that
// use the "weavemesh" driver (package plugin) and containers started through the API proxy (package
// proxy). A [Watcher] follows Docker's events to register names and release addresses. Packages
// accesslabel and driveropt parse the labels and options that all three share.
package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	dockercontainer "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"golang.org/x/sync/singleflight"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/docker/proxy"
	"github.com/overweave/overweave/internal/base/backoff"
)

// DefaultNetwork is the name of the Docker network that exists on each host with the plugin.
const DefaultNetwork = "weave"

// Networks is told what the watcher learns about Docker networks, their endpoints and containers.
type Networks interface {
	// Describe records to which container an address belongs, and registers the names.
	Describe(ctx context.Context, e Endpoint) error
	// Reconcile frees the addresses that were allocated for Docker and are not in use.
	Reconcile(ctx context.Context, inUse []netip.Addr) error

	// SetDockerNetworks is called with the result of [Watcher.ListNetworks] whenever that changes, and
	// before the watcher describes an endpoint of a new network.
	SetDockerNetworks([]network.Summary)
	// SetDataRoot is called with Docker's data directory whenever the watcher has connected to the engine.
	SetDataRoot(dir string) error

	// ContainersListed is called with all containers whenever the watcher has connected to the engine.
	ContainersListed([]dockercontainer.Summary)
	// ContainerEvent is called for each event of a container.
	ContainerEvent(id string, action events.Action)
	// ContainerCreated is called with the labels of a new container.
	ContainerCreated(labels map[string]string)
	// ContainerRunning is called at least once for each running container, after the watcher has tried to connect it.
	ContainerRunning(context.Context, dockercontainer.InspectResponse)
	// StoppedContainerChanged is called for a container that has changed while it was not running.
	StoppedContainerChanged(dockercontainer.InspectResponse)
	// ContainerRemoved is called when Docker has removed a container.
	ContainerRemoved(id string)
}

// Endpoint is a container's interface on a Docker network.
type Endpoint struct {
	ID        string // endpoint ID
	Container string // ID of the container
	NetNS     string // path of its network namespace
	Address   netip.Addr
	Names     []string // full DNS names; the container's name is the first
	// HostNames are further full DNS names, from the container's host name and short ID. Host names
	// are rarely unique in a cluster, so they suit only isolated networks.
	HostNames []string
	// Links maps the aliases from --link to the names of containers, in lower case and without the domain.
	Links map[string]string
	// Priority orders the container's networks for DNS, the highest first.
	Priority int
	// Routes is the value of the container's label "overweave.routes".
	Routes string
}

// Config configures a [Watcher].
type Config struct {
	// Host is the address of the Docker API. The default is $DOCKER_HOST, or else Docker's default
	// socket.
	Host string
	// Domain is the DNS domain of containers.
	Domain string
	// Subnet is the subnet of [DefaultNetwork]. If it is the zero value, that network is not
	// created.
	Subnet netip.Prefix
	// Subnets6, if not nil, supplies the IPv6 subnet of [DefaultNetwork], which then does not need Subnet.
	// It may block until the subnet is known.
	Subnets6 func(context.Context) (all, defaultSubnet netip.Prefix, err error)
	// Networks tracks the endpoints of Docker networks. It is required.
	Networks Networks
	// Options stores the options of Docker networks. It is required.
	Options plugin.Options
	// Attachments attaches the containers that are created through the proxy. Required.
	Attachments Attachments
	// Services follows the containers that are backends of services. It is required.
	Services Services
	// WaitDir is the directory with the program of package wait.
	WaitDir string
	// NoMulticastRoute gives containers no route for multicast.
	NoMulticastRoute bool
	// NoHosts leaves the file /etc/hosts of containers as Docker writes it.
	NoHosts bool
	// Log receives log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// Watcher follows a Docker engine's events. It does not poll.
type Watcher struct {
	Config
	api       atomic.Pointer[client.Client] // nil until a version has been negotiated
	first     *client.Client                // from New
	dial      func() (*client.Client, error)
	version   string // the engine's newest API version when api was created; used only by Run
	elsewhere func(dockercontainer.InspectResponse) bool

	ctx   context.Context // of the attachments in progress; ends with Run
	end   context.CancelFunc
	calls singleflight.Group // by container and process

	networkRemoved chan struct{} // wakes keepNetwork

	refreshing sync.Mutex // held by refreshNetworks

	mu             sync.Mutex
	networks       []network.Summary             // of our driver; never modified
	refreshed      chan struct{}                 // closed when the last refresh of networks has ended; may be nil
	connected      time.Time                     // when the engine has listed its containers; zero while it does not run
	attached       map[string]int                // process of the attached container, by ID
	attaching      map[string]context.CancelFunc // ends the attachment in progress, by ID
	failures       map[string]failure            // why containers could not be attached, by ID
	followers      map[string]*follower          // containers whose events are being handled, by ID
	networkTrouble string                        // why the default network is missing or unsuitable
	statuses       map[string]status             // running containers whose status is not zero, by ID
}

// New returns a watcher. It does not connect yet.
func New(c Config) (*Watcher, error) {
	if c.Networks == nil || c.Options == nil || c.Attachments == nil || c.Services == nil {
		return nil, errors.New("docker: Networks, Options, Attachments and Services are required")
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	api, err := Dial(c.Host)
	w := &Watcher{
		Config: c, elsewhere: elsewhere, networkRemoved: make(chan struct{}, 1), followers: map[string]*follower{}, statuses: map[string]status{},
		attached: map[string]int{}, attaching: map[string]context.CancelFunc{}, failures: map[string]failure{},
	}
	w.first = api
	w.dial = func() (*client.Client, error) { return Dial(api.DaemonHost()) }
	w.ctx, w.end = context.WithCancel(context.Background())
	return w, err
}

// API returns the current client for the engine. The watcher replaces the client when the engine
// is upgraded or downgraded, so call API again for each request.
func (w *Watcher) API() *client.Client {
	if api := w.api.Load(); api != nil {
		return api
	}

	// A client's first request negotiates the version, and all other requests wait for it, whatever their deadlines. A
	// starting Docker responds only after the driver has responded, so a shared client could block both for ever.
	api, err := w.dial()
	if err != nil {
		return w.first
	}
	return api
}

// negotiate pings the engine and replaces the client if the engine's API version has changed. A
// client never raises the version that it has negotiated, and newer engines refuse old versions.
func (w *Watcher) negotiate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	engine, err := w.API().Ping(ctx, client.PingOptions{})
	if err != nil || engine.APIVersion == w.version {
		return err
	}
	api, err := w.dial()
	if err != nil {
		return err
	}
	if _, err := api.Ping(ctx, client.PingOptions{NegotiateAPIVersion: true}); err != nil {
		return err
	}

	w.version = engine.APIVersion
	if old := w.api.Swap(api); old != nil {
		return old.Close() // closes only idle connections
	}
	return nil
}

// Probe returns an error if nothing listens at the engine's address. It sends no request, so it
// does not wait for an engine that is starting.
func (w *Watcher) Probe(ctx context.Context) error {
	address, err := client.ParseHostURL(w.API().DaemonHost())
	if err != nil {
		return err
	}

	conn, err := new(net.Dialer).DialContext(ctx, address.Scheme, address.Host)
	if err != nil {
		return err
	}
	return conn.Close()
}

// Address returns the Docker engine's address from the environment. After "weave env", DOCKER_HOST
// points to the proxy, so the engine's address is taken from ORIG_DOCKER_HOST.
func Address(lookup func(string) (string, bool)) string {
	host, behindProxy := lookup("ORIG_DOCKER_HOST")
	if !behindProxy {
		host, _ = lookup(client.EnvOverrideHost)
	}
	if host == "unix://"+proxy.DefaultSocket {
		host = ""
	}
	return cmp.Or(host, client.DefaultDockerHost)
}

// Dial returns a client for the Docker engine at host, or at the address from the environment if
// host is empty. The client connects on its first request.
func Dial(host string) (*client.Client, error) {
	if host == "" {
		host = Address(os.LookupEnv)
	}
	api, err := client.New(client.FromEnv, client.WithHost(host))
	if err != nil {
		return nil, fmt.Errorf("address of Docker's API: %w", err)
	}
	return api, nil
}

const (
	requestTimeout = 30 * time.Second // Docker answers late while it starts
	minRetry       = time.Second
	maxRetry       = 15 * time.Second
	// settleTime is the time after which an address without an endpoint is lost.
	settleTime = time.Minute
)

// Run watches the engine until ctx is canceled. It waits while the engine is not running.
func (w *Watcher) Run(ctx context.Context) error {
	defer func() { _ = w.API().Close() }()
	defer w.end()
	retry := backoff.Delay{Min: minRetry, Max: maxRetry}
	for silent := false; ; {
		connected, err := w.session(ctx)
		if connected || errors.Is(err, errStopped) {
			retry.Reset()
			silent = silent && !connected
		}
		if ctx.Err() != nil {
			return nil
		}
		if !silent {
			silent = true
			w.Log.Warn("connection to Docker lost, reconnecting", "err", err)
		}
		if backoff.Sleep(ctx, retry.Next()) != nil {
			return nil
		}
	}
}

// Connected returns the time since which the watcher has been connected to the engine and has known
// its containers. It returns the zero time while it is disconnected.
func (w *Watcher) Connected() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.connected
}

func (w *Watcher) setConnected(since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.connected = since
}
