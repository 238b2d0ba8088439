// Package balancer spreads the connections to a virtual address over its backends, in the kernel.
//
//	var b balancer.Balancer
//	err := b.Apply([]balancer.Client{{NetNS: "/run/netns/proxy", Services: map[netip.Addr][]netip.Addr{
//		virtual: {backend1, backend2},
//	}}})
//
// The translation happens in each client's own network namespace, in the nftables table
// "inet overweave-services". The host and the backend see an ordinary connection from the client to the
// backend, so it works on every data path, and the host's firewall and the isolation of networks apply as
// usual. The rules outlive the process. They need Linux 5.2 with nftables NAT.
//
// The namespace belongs to the client, so its own NAT rules take precedence, and the translation also covers
// the packets that it forwards. If the client removes or changes the table, the Balancer restores the table.
//
// A Balancer also maintains its clients' routes to subnets behind gateways; see [Route]. They are in the
// routing table 6783, and need a kernel with policy routing.
//
// Package ipam/network allocates the virtual addresses, tracks the backends and chooses the gateways.
package balancer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/host/namespace"
)

const (
	// parallelism hides the RCU grace period for which the kernel makes each transaction wait.
	parallelism = 64
	// settleTime lets handshakes with a removed backend complete. Flows are moved only afterwards, so that
	// a TCP connection cannot become established between the dump of its conntrack entry and the deletion.
	settleTime = 200 * time.Millisecond
	// repairInterval is how often Apply looks for tables that a container has changed.
	repairInterval = 5 * time.Second
	// repairPause limits the work that a container can cause by flushing its rules in a loop.
	repairPause = 200 * time.Millisecond
	// routePause is like repairPause for routes. It is short, because Docker configures a new interface only
	// moments before the container starts, and the routes have to follow in between.
	routePause = 10 * time.Millisecond
)

// Client is a network namespace with the services and routes that it uses.
type Client struct {
	// NetNS is the path of the namespace. Clients with the same namespace are combined, and clients whose
	// namespace does not exist are skipped.
	NetNS string
	// Services maps each virtual address to its backends, which have the same IP family. The namespace
	// needs a route to all of these addresses. An address without backends refuses connections. The
	// Balancer retains the slices.
	Services map[netip.Addr][]netip.Addr
	// Routes are the routes to subnets behind gateways. If a prefix occurs twice in a namespace, the first route wins.
	Routes []Route
	// LAN lists the subnets of the client's host. A client that has a default route of its own, and no exit
	// gateway, keeps using that route for them. The Balancer retains the slice.
	LAN []netip.Prefix
}

// A Balancer keeps the rules of its clients up to date. The zero value is ready to use. It is safe for
// concurrent use, and needs no Close.
type Balancer struct {
	mu      sync.Mutex
	clients map[uint64]*client // by inode number
	moving  sync.Mutex         // held while a conntrack table is read, which takes milliseconds of CPU time
}

type services = map[netip.Addr][]netip.Addr

// client is the state of one namespace. It holds no file descriptor, which would keep the namespace alive.
type client struct {
	inode   uint64
	path    string
	want    services
	applied services  // nil if the kernel's table is unknown
	checked time.Time // when the table was last known to be right
	err     error     // of the last update

	routes      routeState
	listed      bool // the last Apply had this client
	forgotten   bool // Forget was called after the last Apply
	hasServices bool // the table for services is wanted, or may exist

	generation uint32 // of the namespace's ruleset at that time; 0 if unknown
	id         int    // by which notifications refer to the namespace
}

// Apply gives the clients their rules, and removes the rules from the clients of the previous call that
// are missing. Each new connection goes to a random backend. If a backend is removed, its established TCP
// connections continue, and all other flows move to another backend shortly after Apply has returned.
//
// A missing client keeps its routes if it had an exit gateway. To remove them, call Forget and list the client.
//
// Apply continues after an error with one client. It is cheap if nothing has changed, so call it every few
// seconds too: it then retries after errors, and restores tables that a container has changed.
func (b *Balancer) Apply(clients []Client) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.clients {
		c.want, c.routes.want, c.listed, c.forgotten = services{}, routing{}, false, false
	}
	for _, given := range clients {
		needed := len(given.Services)+len(given.Routes) > 0
		if !needed && len(b.clients) == 0 {
			continue
		}
		if id := inode(given.NetNS); id != 0 && (needed || b.clients[id] != nil) {
			c := b.client(id, given.NetNS)
			c.listed, c.hasServices = true, c.hasServices || len(given.Services) > 0
			maps.Copy(c.want, given.Services)
			c.routes.want.add(given)
		}
	}
	// An update goes first, and the periodic check waits for the next call, so that it does not delay a failover.
	return b.updateAll(func(c *client) bool { return c.routes.upToDate() && time.Since(c.checked) > repairInterval })
}

// client returns the state of a namespace, and creates it if necessary. The caller must hold mu.
func (b *Balancer) client(id uint64, path string) *client {
	if b.clients == nil {
		b.clients = map[uint64]*client{}
	}
	c := cmp.Or(b.clients[id], &client{inode: id, want: services{}, id: -1})
	b.clients[id], c.path = c, path
	return c
}

// Err returns the error of the last update of a namespace.
func (b *Balancer) Err(netns string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.clients[inode(netns)]; c != nil {
		return c.err
	}
	return nil
}

// Run restores a client's table as soon as the client has changed it, for example with "nft flush ruleset".
// Without Run, that is left to the periodic calls of Apply, which also report the errors. Run covers the
// namespaces that a veth pair connects to the namespace of the process.
//
// Run returns nil when ctx is canceled. If it cannot receive the kernel's notifications, for which it needs
// CAP_NET_BROADCAST, it polls instead.
func (b *Balancer) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { b.repair(ctx, watch, repairPause) })
	wg.Go(func() { b.repair(ctx, watchRoutes, routePause) })
	wg.Wait()
	return nil
}

// repair checks the clients that watch reports, until ctx is canceled.
func (b *Balancer) repair(ctx context.Context, watch func(context.Context, func(map[int]bool)) error, pause time.Duration) {
	check := func(ids map[int]bool) {
		b.mu.Lock()
		// A namespace has no ID until its first interface arrives.
		_ = b.updateAll(func(c *client) bool { return ids == nil || ids[c.id] || c.id < 0 }) // Apply retries
		b.mu.Unlock()
		_ = backoff.Sleep(ctx, pause)
	}
	for watch(ctx, check) != nil && backoff.Sleep(ctx, repairInterval) == nil {
		check(nil)
	}
}

// updateAll updates the clients that have changed, and compares the doubtful clients with the kernel's state. The
// caller must hold mu.
func (b *Balancer) updateAll(doubtful func(*client) bool) error {
	var g errgroup.Group
	g.SetLimit(parallelism)
	for _, c := range b.clients {
		if verify := doubtful(c); !c.forgotten && (verify || c.hasServices && !c.upToDate() || !c.routes.upToDate()) {
			g.Go(func() error {
				c.err = c.enter(func(ns *namespace.Handle) error { return b.update(c, ns, verify) })
				return c.err
			})
		}
	}
	err := g.Wait()
	maps.DeleteFunc(b.clients, func(_ uint64, c *client) bool {
		return len(c.want)+len(c.routes.want.routes) == 0 && c.err == nil && !c.forgotten
	})
	return err
}

// Forget makes the next Apply write all rules of a namespace again. Call it when a container is attached,
// because a new namespace can have both the path and the inode number of its predecessor.
func (b *Balancer) Forget(netns string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if id := inode(netns); id != 0 {
		c := b.client(id, netns) // the next Apply may have to remove the rules of an earlier attachment
		c.applied, c.routes.applied, c.forgotten = nil, nil, true
	}
}

func (c *client) upToDate() bool {
	return c.applied != nil && maps.EqualFunc(c.want, c.applied, slices.Equal)
}

func (b *Balancer) update(c *client, ns *namespace.Handle, verify bool) (err error) {
	if verify || c.routes.applied == nil {
		c.checked, c.id = time.Now(), ns.ID()
	}
	// A client with an exit gateway must not fall back to its own uplink when it loses the overlay.
	if c.listed || c.routes.applied != nil && !c.routes.applied.usesExit() {
		err = c.routes.update(ns, verify)
	}
	if c.hasServices && (verify || !c.upToDate()) {
		err = errors.Join(err, b.updateServices(c, ns))
		c.hasServices = len(c.want) > 0 || err != nil
	}
	return err
}

func (b *Balancer) updateServices(c *client, ns *namespace.Handle) error {
	old, before := c.applied, generation(ns)
	if before == 0 || before != c.generation {
		old = nil // the container has changed some table, perhaps ours
	} else if c.upToDate() {
		return nil
	}
	wrote, err := write(ns, old, c.want)
	if err != nil {
		c.applied = nil
		return err
	}
	// Predicting the generation, instead of reading it, exposes a transaction that the container made meanwhile.
	unchanged := !wrote && c.upToDate()
	if c.applied, c.generation = c.want, before; wrote {
		c.generation++
	}
	if unchanged {
		return nil
	}
	snapshot := *c
	time.AfterFunc(settleTime, func() {
		b.moving.Lock()
		defer b.moving.Unlock()
		_ = snapshot.enter(func(ns *namespace.Handle) error { return moveFlows(ns, old, snapshot.want) }) // idle entries also expire
	})
	return nil
}

// enter calls f with the client's namespace, unless that no longer exists. A path such as /proc/PID/ns/net
// may by now lead to another namespace, or even to the host's namespace.
func (c *client) enter(f func(*namespace.Handle) error) error {
	ns, err := namespace.Open(c.path)
	if err == nil {
		defer ns.Close()
		if inode(c.path) == c.inode && !namespace.IsOwn(c.path) {
			err = f(ns)
		}
	}
	if err != nil && !errors.Is(err, namespace.ErrNotFound) && inode(c.path) == c.inode {
		return fmt.Errorf("balancer: namespace %s: %w", c.path, err)
	}
	return nil
}
