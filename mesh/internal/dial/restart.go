package dial

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// Frames wait while a peer restarts, so its connections must return without a backoff. The end that dialled
// a connection dials it again, every redialInterval. The other end does not dial meanwhile, because
// closing a duplicate connection would lose the frames that have just been sent over it.
const redialInterval = 20 * time.Millisecond

// A Former describes the connection to a neighbour before a restart of either end. It is stored as JSON.
type Former struct {
	Name  peer.Name      `json:"name"`
	Addr  netip.AddrPort `json:"addr"`  // of its listener
	Dials bool           `json:"dials"` // the neighbour restores the connection

	// Nickname matches the neighbour to a host target.
	Nickname string `json:"nickname,omitempty"`

	// Wanted is set if the neighbour has to be dialled in case it does not restore the connection.
	Wanted bool `json:"wanted,omitempty"`

	// Targets can lead to the neighbour by other addresses than Addr. For example, it may be listed by
	// its private address, and advertise its public address.
	Source   netip.Addr `json:"source,omitzero"`    // from which it had dialled; zero if this peer had dialled
	Answered []string   `json:"answered,omitempty"` // the keys of the configured addresses at which it has answered
}

// expectation is a connection that is about to be restored.
type expectation struct {
	Former
	until    time.Time
	dialling bool
	repeated bool // an attempt has ended
}

// FormerOf describes an open connection.
func (p *Planner) FormerOf(c Conn) Former {
	f := Former{Name: c.Name, Addr: p.listener(c).addr, Dials: !c.Outbound, Wanted: p.wantsBack(c.Name, c.Details.Leaf())}
	f.Nickname = c.Nickname
	if !c.Outbound {
		f.Source = c.Addr.Addr()
	}

	for key, t := range p.targets.targets {
		if t.Direct && t.address == nil && t.answered == c.Name {
			f.Answered = append(f.Answered, key)
		}
	}
	return f
}

// Configured returns the configured targets.
func (p *Planner) Configured() []string { return slices.Sorted(maps.Keys(p.targets.direct)) }

// ConfiguredAddresses is like Configured, but returns only the first address of a host target. Stored state lists
// these addresses, so that it still matches after an upgrade or a rollback has changed the form of the targets.
func (p *Planner) ConfiguredAddresses() []string { return hosttarget.Addresses(p.Configured()) }

// Expect restores a connection once it has closed, and gives up at the given time.
func (p *Planner) Expect(f Former, until time.Time) {
	_, forgotten := p.forgotten[f.Name]
	if !forgotten && (p.cfg.Discovery || f.Dials || p.targets.isConfigured(f.Addr)) {
		p.targets.expected[f.Name] = &expectation{Former: f, until: until}
	}
}

// Resume is like Expect, for a neighbour of the previous run. It also restores what that run knew.
func (p *Planner) Resume(f Former, until time.Time) {
	now := time.Now()

	// A target with a port does not match an inbound connection, and would be dialled again.
	for _, key := range f.Answered {
		if e, ok := p.targets.configuredKeys()[key]; ok {
			t := p.targets.configured(e)
			t.answered = f.Name
			t.next = now
			p.targets.targets[key] = t
		}
	}

	// If this peer has a new address, the neighbour cannot restore the connection.
	if f.Dials && f.Wanted {
		m := p.book[f.Name]
		if m == nil {
			m = &member{Member: addressbook.Member{Name: f.Name, Distance: maxDistance, Legacy: true}}
		}
		m.Addr = f.Addr
		m.Neighbour = true
		p.loseNeighbour(m, now)
	}

	p.Expect(f, until)
}

// Expected returns the connections that are about to be restored.
func (p *Planner) Expected() (list []Former) {
	for _, e := range p.targets.expected {
		if time.Now().Before(e.until) {
			list = append(list, e.Former)
		}
	}
	return list
}

// restore starts the attempts for the expected connections that this peer has to dial.
func (p *Planner) restore(now time.Time) {
	if p.ctx == nil || p.ctx.Err() != nil {
		return
	}
	for name, e := range p.targets.expected {
		_, forgotten := p.forgotten[name]
		switch {
		case forgotten || !now.Before(e.until):
			delete(p.targets.expected, name)
		case !e.Dials && !e.dialling && !p.connected(name):
			e.dialling = true
			t := Replacement(e.Addr)
			t.Direct = p.targets.isConfigured(e.Addr)
			if p.targets.hasHost(e.Nickname) {
				t.endpoint.nickname = e.Nickname // the address of an inbound neighbour may lead to another host
			}
			t.restores, t.repeated = e, e.repeated
			p.start(t)
		}
	}
}

// Restored records that an attempt has ended. If it was to restore a connection, it is repeated unless the
// peer has refused it: the attempt may have reached the instance that was stopping.
func (p *Planner) Restored(t Target, err error) {
	e := t.restores
	if e == nil || p.targets.expected[e.Name] != e {
		return
	}
	e.dialling, e.repeated = false, true
	if reason.Refused(err) || !reason.ClosedByRemote(err) {
		delete(p.targets.expected, e.Name)
	}
	p.restore(time.Now())
}

// reservedUntil returns until when a target must not be dialled, because it would duplicate an expected connection.
func (d *targetSet) reservedUntil(t *Target) (until time.Time) {
	for _, e := range d.expected {
		if d.reserves(e, t) && e.until.After(until) {
			until = e.until
		}
	}
	return until
}

// reserves reports whether a target has to wait for an expected connection.
func (d *targetSet) reserves(e *expectation, t *Target) bool {
	if t.endpoint.listensAt(e.Addr, d.port) {
		return true
	}

	// This peer dials in the neighbour's place, at an address that it has never tried. The targets may
	// be the only addresses that work.
	if e.Source.IsValid() && !e.Dials {
		return false
	}

	restored := Conn{Name: e.Name, Nickname: e.Nickname, Addr: netip.AddrPortFrom(e.Source, 0)}
	return d.neighbourAt(t, []Conn{restored}) != 0
}

// redial dials the target of an expected connection until it answers or the time is up.
func (d *Dialer) redial(ctx context.Context, t Target) (net.Conn, error) {
	for pause := t.repeated; ; pause = true {
		if pause && !loop.Sleep(ctx, redialInterval) {
			return nil, ctx.Err()
		}
		conn, err := d.Network.Dial(ctx, d.From, t.restores.Addr)
		if err == nil || !time.Now().Before(t.restores.until) {
			return conn, err
		}
	}
}
