package docker

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/internal/base/backoff"
	named "github.com/overweave/overweave/ipam/network"
)

const (
	// yieldTimeout is how long a name that the overlay has waits for Docker's answer. Docker needs less than
	// a millisecond for its own names, and clients wait at least 2.5 seconds.
	yieldTimeout = time.Second
	// describeTime is how long after the daemon's start a query may wait for Docker to describe its container.
	describeTime = 10 * time.Second
	// completeTimeout limits how long a query waits for the names of other hosts. Clients have repeated it by then.
	completeTimeout = 10 * time.Second
	waitPoll        = 10 * time.Millisecond
)

// containerDNS answers the queries that a container sends to Docker's embedded DNS server. It answers for the overlay's
// names, and passes all other queries on. The container therefore needs no DNS settings, and no route to the host.
type containerDNS struct {
	zone   containerZone
	server *dnsserver.Server // only answers from the zone; it has no sockets
	// describeBy ends the wait for Docker's description. It is zero for a container that is newer than the daemon.
	describeBy time.Time
}

func newContainerDNS(s Daemon, c client, describeBy time.Time) (*containerDNS, error) {
	zone := containerZone{s, c}
	config := dnsserver.Config{
		Zone: zone, Domain: s.Config().DNSDomain, TTL: s.Config().DNSTTL, Partial: true,
		Addresses: func() ([]netip.AddrPort, error) { return nil, nil },
	}
	if s.Config().PreferNear {
		config.Shuffle = func(int, func(i, j int)) {} // the table lists the nearest addresses first
	}

	server, err := dnsserver.New(config)
	return &containerDNS{zone, server, describeBy}, err
}

func (d *containerDNS) respond(ctx context.Context, q *dnsrelay.Query) []byte {
	await(ctx, describeTime, func() bool { return !d.awaitsDescription(q) })
	own, upstreams := d.answer(q), d.zone.container.upstreams()
	viaDocker := slices.Contains(upstreams, confine.DockerResolver)
	switch {
	case own != nil && viaDocker && d.yields(q):
		return preferDocker(ctx, q, own)
	case own != nil:
		return own
	case (q.InDomain() || q.Ambiguous()) && !d.zone.service.Names().Ready():
		return d.respondWhenComplete(ctx, q, viaDocker)
	case viaDocker:
		return q.Screen(q.Ask(ctx, confine.DockerResolver))
	}
	return q.Ask(ctx, upstreams...)
}

// answer returns the response from the overlay's records, or nil.
func (d *containerDNS) answer(q *dnsrelay.Query) []byte {
	own := d.server.Answer(q.Raw, q.Network, netip.Addr{})
	if own != nil {
		q.Claim()
	}
	return own
}

// yields reports whether Docker's own answer takes precedence. That is so for short names in Docker networks that are
// not isolated, because those networks share their names with all projects.
func (d *containerDNS) yields(q *dnsrelay.Query) bool {
	if q.InDomain() {
		return false
	}
	addrs, _ := d.zone.Lookup(q.Name + d.zone.container.resolvers.domain)
	if len(addrs) == 0 {
		return false
	}
	service, _ := d.zone.service.Networks().ServiceOf(addrs[0])
	return !inNamedNetwork(d.zone.service, addrs[0]) && !slices.Contains(service.Addrs, addrs[0])
}

// preferDocker returns Docker's response if Docker knows the name itself, and otherwise the fallback.
func preferDocker(ctx context.Context, q *dnsrelay.Query, fallback []byte) []byte {
	ctx, cancel := context.WithTimeout(ctx, yieldTimeout)
	defer cancel()
	if response := q.Ask(ctx, confine.DockerResolver); q.IsLocal(response) {
		return q.Screen(response)
	}
	return fallback
}

// respondWhenComplete handles a query for a name that another host may have, although this host has not heard of it
// yet. Docker's own names need not wait.
func (d *containerDNS) respondWhenComplete(ctx context.Context, q *dnsrelay.Query, viaDocker bool) []byte {
	if viaDocker {
		if response := preferDocker(ctx, q, nil); response != nil {
			return response
		}
	}
	if !await(ctx, completeTimeout, func() bool { return d.zone.service.Names().Ready() || d.answer(q) != nil }) {
		return nil
	}
	return d.respond(ctx, q)
}

// await polls a condition, and reports whether it became true in time.
func await(ctx context.Context, limit time.Duration, condition func() bool) bool {
	for end := time.Now().Add(limit); !condition(); {
		if time.Now().After(end) || backoff.Sleep(ctx, waitPoll) != nil {
			return false
		}
	}
	return true
}

// awaitsDescription reports whether the answer to a query depends on links, on the names of networks or on their order,
// and Docker has not told this run of the daemon about those yet.
func (d *containerDNS) awaitsDescription(q *dnsrelay.Query) bool {
	if time.Now().After(d.describeBy) {
		return false
	}
	memberships, domain := d.zone.container.memberships(), d.zone.container.resolvers.domain
	if !slices.ContainsFunc(memberships, func(m membership) bool { return m.endpoint.ID == "" }) {
		return false
	}
	networksWith := func(short string) (count int) {
		for _, m := range memberships {
			if addrs, _ := d.zone.lookup(short+"."+domain, m.addrs); len(addrs) > 0 {
				count++
			}
		}
		return count
	}
	short := strings.TrimSuffix(strings.TrimSuffix(q.Name, domain), ".")
	if count := networksWith(short); count > 0 {
		return count > 1
	}
	first, _, dotted := strings.Cut(short, ".")
	return !dotted || networksWith(first) > 0 // the alias of a link, or NAME.NETWORK
}

func inNamedNetwork(n Daemon, addr netip.Addr) bool {
	_, named := n.Networks().Containing(addr)
	return named
}

// containerZone holds the records that a Docker container sees: those in its subnets and, unless it is
// only in named networks, those for addresses outside the overlay.
type containerZone struct {
	service   Daemon
	container client
}

func (z containerZone) view(memberships []netip.Prefix) named.Names {
	networks := z.service.Networks()
	return networks.View(networks.WithServices(subnetTable{z.service.Names(), z.service, memberships}, memberships...), memberships...)
}

// subnetTable ignores the records in other subnets of the default network. Those subnets share their
// names, so a healthy container in one subnet would hide an unhealthy namesake in another subnet.
type subnetTable struct {
	*dns.Table
	service     Daemon
	memberships []netip.Prefix
}

func (t subnetTable) Lookup(name string) ([]netip.Addr, bool) {
	return t.LookupFunc(name, func(addr netip.Addr) bool {
		return slices.ContainsFunc(t.memberships, func(p netip.Prefix) bool { return p.Contains(addr) }) || inNamedNetwork(t.service, addr)
	})
}

func (z containerZone) Lookup(name string) (addrs []netip.Addr, ok bool) {
	for meaning, memberships := range z.container.Meanings(name) {
		addrs, ok = z.lookup(meaning, memberships)
		if len(addrs) > 0 {
			break
		}
	}
	return addrs, ok
}

func (z containerZone) lookup(name string, memberships []netip.Prefix) ([]netip.Addr, bool) {
	n := z.service
	addrs, ok := z.view(memberships).Lookup(name)
	if len(addrs) > 0 || !slices.ContainsFunc(memberships, func(p netip.Prefix) bool { return !inNamedNetwork(n, p.Addr()) }) {
		return addrs, ok
	}
	addrs, _ = n.Names().Lookup(name)
	addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return n.Config().Range.Contains(a) || n.Pools().Range6().Contains(a) })
	return addrs, len(addrs) > 0
}

// Reverse leaves this host's containers to Docker, which has always answered for them.
func (z containerZone) Reverse(addr netip.Addr) (string, bool) {
	name, ok := z.view(z.container.Addresses()).Reverse(addr)
	if !ok {
		return "", false
	}
	isolated, local := z.service.Ext().Endpoints.NetworkOf(addr.String())
	return name, !local || isolated != ""
}
