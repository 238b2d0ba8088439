package dial

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// A configured IP address may be a load balancer's if the peer behind it does not publish that address.
// The target then gets an inquiry: the listing of a name with only this address, which is probed by the
// rules in names.go. The target itself keeps the connection, and its row in the status.

// maxInquiryFailures is how many failed attempts end an inquiry. A balancer may have dead backends,
// but a host behind NAT may never accept a connection.
const maxInquiryFailures = 8

// mayBeBalanced reports whether a connection may have passed through a load balancer, and whether its
// peer can be probed to find out. Weave Net would log the probe as a refused connection.
func (c Conn) mayBeBalanced() bool {
	if !c.AcceptsProbes || c.Addr.Addr().IsLoopback() {
		return false
	}
	return !slices.ContainsFunc(c.Details.Profile().Addrs, func(a netip.AddrPort) bool {
		sameHost := a.Addr() == c.Addr.Addr().WithZone("")
		return sameHost && (!c.Outbound || a.Port() == c.Addr.Port())
	})
}

// inquire returns the address in the inquiry of a configured target, and starts the inquiry if necessary.
func (d *targetSet) inquire(t *Target, now time.Time) *address {
	if t.inquiry == nil {
		t.inquiry = &address{configured: t}
		d.renewTarget(t.inquiry, t.endpoint, now)
	}
	return t.inquiry
}

// noteAnswer passes the handshake of a configured address to its inquiry.
func (d *targetSet) noteAnswer(t *Target, c Conn, now time.Time) {
	if t.isBalanced() {
		t.inquiry.target.answeredBy(c.Name, c.UID)
		return
	}
	if !c.mayBeBalanced() {
		t.inquiry = nil
		return
	}

	// A host that has been replaced must not look like a balancer from then on.
	if a := t.inquiry; a != nil && !a.doubtful && a.heard.name != c.Name {
		t.inquiry = nil
	}
	d.inquire(t, now).target.answeredBy(c.Name, c.UID)
}

// inquireAboutSources starts inquiries for the configured addresses from which a proxy may have dialled.
// Such a target counts as connected, and would never be dialled.
func (d *targetSet) inquireAboutSources(conns []Conn, configured map[string]endpoint, now time.Time) {
	for _, c := range conns {
		if !c.proxied {
			continue
		}
		e, ok := configured[d.key(endpoint{addr: c.Addr.Addr()})]
		if !ok || e.port != 0 {
			continue
		}

		t := d.configured(e)
		d.targets[t.Key] = t
		d.inquire(t, now)
	}
}

// isBalanced reports whether a configured address has led to several peers.
func (t *Target) isBalanced() bool { return t.inquiry != nil && t.inquiry.varied }

// isDoubtful reports whether the target's address needs more answers.
func (t *Target) isDoubtful() bool {
	if t.inquiry != nil {
		return t.inquiry.doubtful
	}
	return t.address != nil && t.address.doubtful
}

// runInquiries starts the probes and connections that the inquiries of the targets need. It must be the
// last step of the pass.
func (p *namePass) runInquiries(targets []*Target) {
	// The handshakes have shown that the addresses are not published, and the directory would decode
	// the profiles of the whole mesh to confirm that.
	p.members.published = func(netip.AddrPort) peer.Name { return 0 }

	for _, t := range targets {
		a := t.inquiry
		l := &listing{answer: []*address{a}, covered: true}
		p.assess(l, a)

		outsider := a.probed && a.target.answered == 0
		unfinished := a.doubtful || outsider || a.target.state == targetAttempting
		a.doubtful = unfinished && a.failures < maxInquiryFailures
		if !a.doubtful {
			a.probed = false
			continue
		}
		if t.state != targetAttempting { // its answer counts too
			p.dialAddresses(l)
		}
	}
}

// foundOther withdraws the verdict that a configured address leads only to the local peer.
func (t *Target) foundOther(name peer.Name) {
	if t.never && !t.isFinal() {
		t.never, t.err = false, nil
		t.answered = name
	}
}
