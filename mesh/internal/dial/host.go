package dial

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A host target names the peer that it expects, as in "web@10.0.0.2". Private addresses repeat in other networks,
// so its address proves nothing: the target is matched to connections and members by the nickname, and several
// host targets may have the same address.
//
// A host target may also have a public address, as in "web@10.0.0.2+192.0.2.7". That address gets a second Target
// while the first address fails. It has its own retry times, so a firewall in front of the public address cannot
// delay the first address. public.go has the rules that apply to a public address whoever dials it.
//
// A target may also have an alternate address, with or without a nickname; see alternate.go.

// publicDelay is the head start of a host's first address. It allows for a lost SYN and a slow handshake.
const publicDelay = 2 * time.Second

// parseHostTarget parses a target that has a nickname or an alternate address.
func parseHostTarget(parts hosttarget.Target) (endpoint, error) {
	text := parts.String()
	bad := fmt.Errorf("invalid peer address %q: want nickname@ip or nickname@ip+ip, with optional ports", text)
	if parts.Alternate != "" {
		bad = fmt.Errorf("invalid peer address %q: want ip|ip, nickname@ip|ip or nickname@ip|ip+ip, with optional ports", text)
	}
	if len(parts.Nickname) > topology.MaxNickname || strings.ContainsFunc(parts.Nickname, notHostname) {
		return endpoint{}, bad
	}

	e := parseIP(parts.Address)
	if e == nil {
		return endpoint{}, bad
	}
	e.text = text
	e.nickname = parts.Nickname

	e.alternate = parseIP(parts.Alternate)
	if parts.Alternate != "" && e.alternate == nil {
		return endpoint{}, bad
	}
	e.public = parseIP(parts.Public)
	if parts.Public != "" && e.public == nil {
		return endpoint{}, bad
	}
	return *e, nil
}

// parseIP parses an IP address with an optional port. It returns nil for any other text.
func parseIP(text string) *endpoint {
	e, err := parseAddress(text)
	if err != nil || !e.addr.IsValid() {
		return nil
	}
	return &e
}

// isHost reports whether an endpoint stands for one host, rather than for whoever has its address.
func (e endpoint) isHost() bool { return e.nickname != "" || e.alternate != nil }

// Nickname returns the nickname of the only peer that may be accepted, or "" unless t is a host target.
func (t *Target) Nickname() string { return t.endpoint.nickname }

// publicKey returns the key of the Target for the public address of a host target, or "" if it has no such address.
func (d *targetSet) publicKey(t *Target) string {
	if t.endpoint.public == nil {
		return ""
	}
	return t.Key + "+" + t.endpoint.public.addrPort(d.port).String()
}

// identifyHost records which member a host target stands for. The member may never have been dialled.
func (t *Target) identifyHost(members directory) {
	if name := members.host(t); name != 0 {
		t.answered = name
	}
}

// A distantHost was last connected at another address than the first or alternate address of its host target. It is
// probably in another network, so a stranger may answer at that first address.
type distantHost struct{ supportsPAKE bool }

// noteConnection records whether a new neighbour is a distant host. The record outlasts the connection,
// because a refusal is easily misread just while the host is unreachable.
func (d *targetSet) noteConnection(c Conn) {
	distant := map[string]distantHost{}
	for _, e := range d.direct {
		host, isDistant := d.distant[e.nickname]
		if e.nickname != "" && e.nickname == c.Nickname {
			host.supportsPAKE = c.Details.SupportsPAKE()
			isDistant = !e.hasInterface(c.Addr.Addr())
		}
		if isDistant {
			distant[e.nickname] = host
		}
	}
	d.distant = distant
}

// dialPublic starts the attempts to the public addresses of the given targets, and adds their keys to keep.
func (d *targetSet) dialPublic(targets []*Target, keep map[string]bool, now time.Time) (dial []*Target) {
	for _, t := range targets {
		key := d.publicKey(t)
		failed := t.state == targetWaiting && t.err != nil
		if key == "" || t.verified || (!failed && t.state != targetAttempting) {
			continue
		}
		keep[key] = true

		public := d.targets[key]
		if public == nil {
			e := *t.endpoint.public
			e.nickname = t.endpoint.nickname
			public = &Target{Key: key, Direct: true, endpoint: e, next: now.Add(publicDelay), interval: retryFirst}
			public.Preferred = t.endpoint.addrPort(d.port)
			public.fallback = true
			d.targets[key] = public
		}
		if failed && !public.tried && !public.busy() {
			public.next = now
		}

		public.answered = t.answered
		if d.start(public, now) {
			dial = append(dial, public)
		}
	}
	return dial
}

// indexHosts records the addresses of the host targets that need a connection.
func (d *targetSet) indexHosts(targets []*Target) {
	clear(d.hosts)
	for _, t := range targets {
		if !t.endpoint.isHost() {
			continue
		}
		for _, addr := range t.endpoint.addresses(d.port) {
			d.hosts[addr] = append(d.hosts[addr], t)
		}
	}
}

// hostAt returns the host target that already dials a learned address for the same peer, or nil.
func (d *targetSet) hostAt(c candidate) *Target {
	for _, t := range d.hosts[c.addr] {
		// A host that has not been a member in this run is probably the peer that was last seen at its address.
		presumed := t.answered == 0 && !errors.Is(t.err, reason.ErrWrongPeer)
		if t.answered == c.name || presumed {
			return t
		}
	}
	return nil
}

// targetOf returns the Target that holds the results of dialling a learned address, or nil.
func (d *targetSet) targetOf(c candidate) *Target {
	t := d.hostAt(c)
	switch {
	case t == nil:
		return d.targets[c.key()]
	case t.endpoint.listensAt(c.addr, d.port):
		return t
	}
	return d.targets[d.publicKey(t)]
}

// isConfigured reports whether an address belongs to a configured target.
func (d *targetSet) isConfigured(addr netip.AddrPort) bool {
	for _, e := range d.direct {
		if slices.Contains(e.addresses(d.port), addr) {
			return true
		}
	}
	return false
}

// hasHost reports whether a host target has a nickname.
func (d *targetSet) hasHost(nickname string) bool {
	for _, e := range d.direct {
		if e.nickname != "" && e.nickname == nickname {
			return true
		}
	}
	return false
}

// summarizeHost returns a target that stands for both addresses of a host target.
func (p *Planner) summarizeHost(t *Target) *Target {
	sum := *t
	if _, distant := p.targets.distant[t.Nickname()]; distant {
		sum.err = fromStranger(t.err)
	}
	public := p.targets.targets[p.targets.publicKey(t)]

	// Until the public address has a result, a refusal at the first address may come from a stranger.
	undecided := false
	switch {
	case t.endpoint.public == nil, t.verified:
	case public != nil && public.state == targetConnected:
		sum.state = targetConnected
		sum.err = nil
	case t.state == targetSuspended:
	case public == nil, !public.tried:
		undecided = true
		sum.tried = false
	case t.err != nil && public.err != nil:
		sum.err = fmt.Errorf("%w; at %s: %w", sum.err, public.endpoint.addrPort(p.cfg.Port), public.err)
	case public.err != nil && reason.Refused(public.err):
		sum.err = fmt.Errorf("at %s: %w", public.endpoint.addrPort(p.cfg.Port), public.err)
	}

	// The host is in our mesh, so whoever has another password or cluster ID is not the host.
	if p.directory().host(t) != 0 || undecided {
		sum.err = fromStranger(sum.err)
	}
	return &sum
}

// fromStranger keeps the text of an error, but does not let it count as a refusal by the host.
func fromStranger(err error) error {
	if errors.Is(err, reason.ErrPassword) || errors.Is(err, reason.ErrNoPAKE) || errors.Is(err, reason.ErrOtherCluster) {
		return errors.New(err.Error())
	}
	return err
}

// host returns the member that a host target stands for. The result is 0 for other targets, and unless exactly one
// member has the nickname.
func (d directory) host(t *Target) peer.Name {
	if t.Nickname() == "" {
		return 0
	}
	return d.nicknamed(t.Nickname())
}
