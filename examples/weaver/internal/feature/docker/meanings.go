package docker

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// client is a container as the client of its DNS server. It reads names as Docker's own server does.
type client struct {
	resolvers *resolvers
	netns     namespace.Identity
}

// membership is an endpoint of a client.
type membership struct {
	addrs    []netip.Prefix
	networks []dockerNetwork // empty until Docker has listed its networks
	isolated string
	endpoint engine.Endpoint // zero until the container has started
}

// compare orders a container's networks as Docker does when several of them have a name.
func (m membership) compare(other membership) int {
	rank := func(m membership) (internal int, name string) {
		if len(m.networks) == 0 {
			return 0, m.isolated
		}
		if m.networks[0].internal {
			internal = 1
		}
		return internal, m.networks[0].name
	}
	internal, name := rank(m)
	otherInternal, otherName := rank(other)
	return cmp.Or(cmp.Compare(other.endpoint.Priority, m.endpoint.Priority), cmp.Compare(internal, otherInternal), cmp.Compare(name, otherName))
}

func (c client) memberships() (list []membership) {
	r := c.resolvers
	for _, att := range r.core.Ext().Endpoints.InNamespace(nodeext.NamespaceID(c.netns)) {
		m := membership{addrs: att.Addresses, networks: r.known.of(api.Attachment{Network: att.Network, Addresses: att.Addresses}), isolated: att.Network}
		if e, described := r.endpoints.Load(att.Port); described {
			m.endpoint = e.(engine.Endpoint)
		}
		list = append(list, m)
	}
	slices.SortFunc(list, membership.compare)
	return list
}

func addresses(memberships []membership) (addrs []netip.Prefix) {
	for _, m := range memberships {
		addrs = append(addrs, m.addrs...)
	}
	return addrs
}

func (c client) Addresses() []netip.Prefix { return addresses(c.memberships()) }

// Meanings yields the name as it is, and then as NAME.NETWORK for each of the container's Docker networks.
// In both forms, the alias of a link comes before the names of containers.
func (c client) Meanings(name string) iter.Seq2[string, []netip.Prefix] {
	return func(yield func(string, []netip.Prefix) bool) {
		domain := "." + c.resolvers.domain
		search := func(short string, in []membership) bool {
			for _, m := range in {
				if target, linked := m.endpoint.Links[short]; linked && !yield(target+domain, m.addrs) {
					return false
				}
			}
			return yield(short+domain, addresses(in))
		}
		memberships := c.memberships()
		short, inDomain := strings.CutSuffix(name, domain)
		if !inDomain || !search(short, memberships) {
			return
		}
		for i, m := range memberships {
			for _, n := range m.networks {
				if rest, found := strings.CutSuffix(short, "."+strings.ToLower(n.name)); found && !search(rest, memberships[i:i+1]) {
					return
				}
			}
		}
	}
}
