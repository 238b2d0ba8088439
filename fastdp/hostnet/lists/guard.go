package lists

import (
	"context"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
)

// Guard drops frames that a workload sends with a MAC or IP address other than its own, including ARP
// packets and IPv6 neighbour advertisements that claim another address. It does so at the bridge
// port, before any other processing. Otherwise a workload could evade its own rules or impersonate an
// allowed workload.
//
// It also drops frames that are neither IP nor ARP, because the packet filter cannot inspect them,
// and packets between IPv6 link-local addresses, except ICMPv6, because no rule can name those
// addresses.
//
// A [Filter] recognizes traffic for a workload by its destination address, so it cannot protect the
// workload from broadcast. The Guard does that for all ports without [acl.Endpoint.OpenIngress].
//
// Only Watch may be called concurrently with other methods.
type Guard struct{ guard *nftchecks.Guard }

// NewGuard returns a Guard without ports. It does not touch the kernel.
func NewGuard(c Config) *Guard {
	c = c.withDefaults()
	guards := nftchecks.Guards{Spoof: true, Broadcast: true}
	return &Guard{nftchecks.New(nftchecks.Config{Table: c.Table, NetNS: c.NetNS, Guards: guards})}
}

// Reset replaces the set of guarded ports in one transaction. The error wraps
// [errors.ErrUnsupported] if the kernel has no nftables support for bridges.
func (g *Guard) Reset(ports []acl.Endpoint) error {
	list := make([]checks.Port, len(ports))
	for i, e := range ports {
		var err error
		if list[i], err = guarded(e); err != nil {
			return err
		}
	}
	return g.guard.Reset(list)
}

// Set guards a port. Reset must have succeeded before.
func (g *Guard) Set(p acl.Endpoint) error {
	port, err := guarded(p)
	if err != nil {
		return err
	}
	return g.guard.Set(port)
}

// Delete stops guarding a port. It succeeds if the port is not guarded.
func (g *Guard) Delete(name string) error { return g.guard.Delete(name) }

// Remove removes all rules, so that no port is guarded. It succeeds if there are no rules.
func (g *Guard) Remove() error { return g.guard.Remove() }

// Check returns an error if another program has changed the rules. Reset restores them.
func (g *Guard) Check() error { return g.guard.Check() }

// Watch is like [Filter.Watch].
func (g *Guard) Watch(ctx context.Context, changed func()) error { return g.guard.Watch(ctx, changed) }

func guarded(e acl.Endpoint) (checks.Port, error) {
	p := checks.Port{Name: e.Port, MAC: e.MAC, Addrs: e.Addrs, Spoof: true, Broadcast: !e.OpenIngress}
	return p, p.Check()
}
