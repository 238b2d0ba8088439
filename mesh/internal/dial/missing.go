package dial

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A configured target is missing if it leads to no member, and its peer may have the data of a channel. That
// is assumed of a target that has never answered.

var errNoResponse = errors.New("no response yet")

// rememberChannels records the channels of a peer that is no longer a member, for the targets that led to it.
func (p *Planner) rememberChannels(e *topology.Entry) {
	channels := e.Channels()
	if e.Details.Left() {
		channels = topology.NewChannelFilter(nil)
	}

	published := e.Details.Profile().Addrs
	for _, target := range p.targets.targets {
		for _, t := range target.addressTargets() {
			answered := t.answered
			if t.address != nil {
				answered = t.address.heard.name
			}

			matches := slices.Contains(published, t.endpoint.addrPort(p.cfg.Port))
			if t.Nickname() != "" {
				matches = t.Nickname() == e.Nickname
			}

			if answered == e.Name || matches {
				t.lastChannels = channels
				target.lastChannels = channels // a host name may disappear with its host
			}
		}
	}
}

// MissingTargets returns an error that names the missing targets of a channel, or nil if no target is missing.
// Shortly after a restart, the members of the address book count as targets.
func (p *Planner) MissingTargets(channel topology.ChannelKey) error {
	leadsToMember := p.memberTest()
	isMissing := func(t *Target) bool { return t.lastChannels.Matches(channel) && !leadsToMember(t) }

	var errs []error
	configured := p.targets.configuredKeys()
	for _, key := range slices.Sorted(maps.Keys(configured)) {
		target := p.targets.configured(configured[key])
		addresses := target.addressTargets()
		if len(addresses) == 0 && target.lastChannels.Matches(channel) {
			errs = append(errs, fmt.Errorf("%s: %w", key, cmp.Or(target.err, errNoResponse)))
		}

		for _, t := range missingAddresses(addresses, isMissing) {
			label := key
			if target.IsName() {
				label = fmt.Sprintf("%s (%s)", key, t.endpoint.addrPort(p.cfg.Port))
			}
			errs = append(errs, fmt.Errorf("%s: %w", label, cmp.Or(t.err, errNoResponse)))
		}
	}

	errs = append(errs, p.missingMembers()...)
	return reason.Join(errs[:min(len(errs), maxReasons)])
}

// missingAddresses returns the missing addresses of one target. As in a census, a name's IPv4 and IPv6
// addresses are taken for the same hosts, so one of the two families may be unreachable.
func missingAddresses(addresses []*Target, isMissing func(*Target) bool) (missing []*Target) {
	listed, found := map[bool]int{}, map[bool]int{} // by whether the family is IPv4
	for _, t := range addresses {
		is4 := t.endpoint.addr.Is4()
		listed[is4]++
		if isMissing(t) {
			missing = append(missing, t)
		} else {
			found[is4]++
		}
	}

	if max(found[true], found[false]) == max(listed[true], listed[false]) {
		return nil
	}
	return missing
}

// memberTest returns a function that reports whether an address belongs to the local peer or to another member
// of the current graph. It needs no connection to that address, because a firewall may be in the way, and
// because leaves and sparse meshes do not dial all targets.
func (p *Planner) memberTest() func(*Target) bool {
	g := p.topo.Graph()
	current := namePass{targetSet: p.targets, situation: situation{conns: p.connList(), members: p.directory()}}

	// Weave Net publishes no addresses, and a peer behind NAT does not know its public address.
	observed := sync.OnceValue(func() map[netip.AddrPort]peer.Name {
		owners := map[netip.AddrPort]peer.Name{}
		for _, c := range learn(p.topo, p.connected, p.cfg.Port) {
			owners[c.addr] = c.name
		}
		return owners
	})

	return func(t *Target) bool {
		addr := t.endpoint.addrPort(p.cfg.Port)
		name, _ := p.memberAt(t, &current)
		byAddress := t.Nickname() == ""
		if name == 0 && byAddress {
			name = current.members.published(addr)
		}
		if name == p.self || errors.Is(t.err, reason.ErrSelf) {
			return true
		}
		if name == 0 && byAddress {
			name = observed()[addr]
		}

		// Until a new neighbour has listed its connections, further members may be hidden behind it.
		return g.Reaches(name) && g.Entry(name).Conns != ""
	}
}
