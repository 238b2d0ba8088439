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
// usual. The rules outlive the process. They need Linux 5.4 with nftables NAT.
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
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/internal/kernel/namespace"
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
	// gateway, keeps using that route for them, except where one of Routes is more specific. The Balancer
	// retains the slice.
	LAN []netip.Prefix
}

// A Route sends a client's packets for a subnet to a gateway on the overlay. The client's own routes take
// precedence, except for its default route.
type Route struct {
	// Prefix is the subnet. A prefix of length 0 leads to an exit gateway, and closes the client's own default
	// routes for both IP versions. The client's DNS queries for private addresses then go to that gateway.
	Prefix netip.Prefix
	// Via is the gateway. If it is zero, the packets are refused.
	Via netip.Addr
	// Source is the client's address on the interface that leads to the gateway.
	Source netip.Addr
}

// A Balancer keeps the rules of its clients up to date. The zero value is ready to use. It is safe for
// concurrent use, and needs no Close.
type Balancer struct {
	engine nsrules.Engine

	mu         sync.Mutex
	identities map[string]namespace.Identity // by the paths of the last Apply
	managed    map[namespace.Identity]bool   // the namespaces from which Apply removes rules that are not wanted
}

// Apply installs the rules and routes of the clients, and removes them from any client of the
// previous call that is no longer listed. Each new connection goes to a random backend. If a
// backend is removed, its established TCP connections continue, and all other flows move to another
// backend shortly after Apply has returned.
//
// A client that is no longer listed keeps its routes if it had an exit gateway, so that its traffic
// does not leak through its own default route. To remove these routes, call Forget and then list
// the client without routes.
//
// Apply continues after an error with one client. It is cheap if nothing has changed, so call it every few
// seconds too: it then retries after errors, and restores tables that a container has changed.
//
// Apply returns when all namespaces are up to date, but a slow namespace does not delay the updates of the other
// namespaces, or their repair by Run.
func (b *Balancer) Apply(clients []Client) error {
	err := b.set(clients)
	return cmp.Or(b.engine.WaitAll(context.Background()), err)
}

// set identifies the namespaces of the clients, and passes the clients to the engine.
func (b *Balancer) set(clients []Client) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	identities, managed := map[string]namespace.Identity{}, map[namespace.Identity]bool{}
	for _, st := range b.engine.Status() {
		b.manage(st.Namespace.Identity) // a removal may have failed
	}
	var list []nsrules.Client
	for _, c := range clients {
		needed := len(c.Services)+len(c.Routes) > 0
		if !needed && len(b.managed) == 0 {
			continue
		}
		ref, failed := namespace.Identify(c.NetNS)
		if failed != nil && !errors.Is(failed, namespace.ErrNotFound) { // the client must not lose its rules for that
			ref, err = namespace.Ref{Path: c.NetNS, Identity: b.identities[c.NetNS]}, fmt.Errorf("balancer: namespace %s: %w", c.NetNS, failed)
		}
		if ref.Identity.IsZero() || !needed && !b.managed[ref.Identity] {
			continue
		}
		client := nsrules.Client{Namespace: ref, Services: nsrules.ServicesOf(c.Services), LAN: c.LAN}
		for _, r := range c.Routes {
			client.Routes = append(client.Routes, nsrules.Route(r))
		}
		list, identities[c.NetNS] = append(list, client), ref.Identity
		if needed {
			managed[ref.Identity] = true
		}
	}
	b.identities, b.managed = identities, managed
	b.engine.Set(list)
	return err
}

func (b *Balancer) manage(id namespace.Identity) {
	if b.managed == nil {
		b.managed = map[namespace.Identity]bool{}
	}
	b.managed[id] = true
}

// Err returns the error of the last update of the namespace at the given path, or nil.
func (b *Balancer) Err(netns string) error {
	ref, err := namespace.Identify(netns)
	if err != nil && !errors.Is(err, namespace.ErrNotFound) {
		return fmt.Errorf("balancer: namespace %s: %w", netns, err)
	}
	for _, st := range b.engine.Status() {
		if st.Namespace.Identity == ref.Identity {
			return st.Err
		}
	}
	return nil
}

// Conflicts describes the routes that clients do not use, or use only in part, because another
// route takes precedence. The keys are the clients' [Client.NetNS].
func (b *Balancer) Conflicts() map[string][]string {
	all := map[string][]string{}
	for _, st := range b.engine.Status() {
		for _, c := range st.Conflicts {
			all[st.Namespace.Path] = append(all[st.Namespace.Path], c.Text)
		}
	}
	return all
}

// Run restores a client's table as soon as the client has changed it, for example with "nft flush ruleset".
// Without Run, that is left to the periodic calls of Apply, which also report the errors. Run covers the
// namespaces that a veth pair connects to the namespace of the process.
//
// Run returns nil when ctx is canceled. If it cannot receive the kernel's notifications, for which it needs
// CAP_NET_BROADCAST, it polls instead.
func (b *Balancer) Run(ctx context.Context) error { return b.engine.Run(ctx) }

// Forget makes the next Apply write all rules of a namespace again. Call it when a container is attached.
// Before Linux 5.14, the Balancer cannot always tell a new namespace from its predecessor at the same path.
func (b *Balancer) Forget(netns string) {
	if ref, err := namespace.Identify(netns); err == nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.manage(ref.Identity) // the next Apply may have to remove the rules of an earlier attachment
		b.engine.Forget(ref.Identity)
	}
}
