package dial

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// maxReasons is how many addresses of a host name have their errors reported.
const maxReasons = 16

// Status describes a target. It has the fields of mesh.TargetStatus.
type Status struct {
	Address       string
	Nickname      string
	Direct        bool
	State, Reason string
	Next          time.Time
	Self          bool
	Refused       bool
	Err           error
}

// Status returns the state of all targets, sorted by address. A host name has one row. An address of a
// covered name has a further row if the peer there refuses to join the mesh.
func (p *Planner) Status() (list []Status) {
	for _, t := range p.targets.targets {
		switch {
		case t.IsName():
			list = append(list, p.summarize(t).status(t.Key))
			list = append(list, p.refusals(t.listing)...)
		case t.fallback:
		case t.endpoint.isHost():
			list = append(list, p.summarizeHost(t).status(t.endpoint.addrPort(p.cfg.Port).String()))
		case t.quiet && reason.Refused(t.err): // the password may have been changed while this host was off
			list = append(list, t.status(t.endpoint.addrPort(p.cfg.Port).String()))
		case t.address != nil, t.Publisher != 0, t.quiet:
		case t.inquiry == nil || t.state != targetSuspended:
			list = append(list, t.status(t.Key))
		case connectedTo(p.connList(), t.endpoint.addrPort(p.cfg.Port)): // by its inquiry
			list = append(list, Status{Address: t.Key, Direct: t.Direct, State: targetConnected.String()})
		case t.tried: // or else the target is in the set only for its inquiry
			list = append(list, t.status(t.Key))
		}
	}
	slices.SortFunc(list, func(a, b Status) int {
		return cmp.Or(cmp.Compare(a.Address, b.Address), cmp.Compare(a.Nickname, b.Nickname))
	})
	return list
}

func (t *Target) status(address string) Status {
	st := Status{Address: address, Nickname: t.Nickname(), Direct: t.Direct, State: t.state.String(), Refused: reason.Refused(t.err), Err: t.err}
	if errors.Is(t.err, reason.ErrSurplus) {
		st.Err = nil
	} else if t.err != nil {
		st.Reason = t.err.Error()
	}
	if t.state == targetWaiting {
		st.Next = t.next
		if t.never {
			st.State, st.Next, st.Self = "never", time.Time{}, errors.Is(t.err, reason.ErrSelf)
		}
	}
	return st
}

// refusals describes the addresses of a covered name at which a running peer stays outside the mesh.
func (p *Planner) refusals(l *listing) (list []Status) {
	for _, a := range l.answer {
		if t := a.target; l.covered && t.answered == 0 && reason.Refused(t.err) && len(list) < maxReasons {
			st := t.status(t.endpoint.addrPort(p.cfg.Port).String())
			if t.state == targetSuspended { // the next lookup resumes it
				st.State = targetWaiting.String()
			}
			list = append(list, st)
		}
	}
	return list
}

// summarize returns a target that stands for all addresses of a host name.
func (p *Planner) summarize(name *Target) *Target {
	l := name.listing
	sum := &Target{Direct: true, state: targetWaiting}
	if l.covered {
		sum.state = targetSuspended
		for _, a := range l.recent {
			if c, ok := p.conns[a.target.answered]; ok && c.Outbound && c.Direct {
				sum.state = targetConnected
			}
		}
		return sum
	}
	sum.err = p.failure(name)
	if p.leadsOnlyToSelf(name) {
		sum.never, sum.err = true, cmp.Or(sum.err, reason.ErrSelf)
		return sum
	}
	for _, t := range name.addressTargets() {
		if t.busy() {
			sum.state = targetAttempting
		}
		if t.state == targetWaiting && !t.hasName(p.self) && (sum.next.IsZero() || t.next.Before(sum.next)) {
			sum.next = t.next
		}
	}
	if sum.next.IsZero() {
		sum.next = name.next
	}
	if name.busy() {
		sum.state = targetAttempting
	}
	return sum
}

// failure returns why a host name leads to no other peer, or nil unless all of its addresses have failed.
func (p *Planner) failure(name *Target) error {
	var errs []error
	if name.err != nil {
		errs = append(errs, name.err)
	}
	for _, t := range name.addressTargets() {
		addr := t.endpoint.addrPort(p.cfg.Port).String()
		switch {
		case t.answered == p.self, errors.Is(t.err, reason.ErrSelf):
		case t.err == nil:
			return nil
		case len(name.listing.answer) == 1, strings.Contains(t.err.Error(), addr):
			errs = append(errs, t.err)
		default:
			errs = append(errs, fmt.Errorf("%s: %w", addr, t.err))
		}
	}
	// A refusal says more than a dead address, so it must survive the limit.
	rank := map[bool]int{true: 0, false: 1}
	slices.SortStableFunc(errs, func(a, b error) int { return rank[reason.Refused(a)] - rank[reason.Refused(b)] })
	return reason.Join(errs[:min(len(errs), maxReasons)])
}

// HasUndecidedName reports whether a configured host name lists a host that has not refused this peer
// because of a password, a name or the minimum security. One family of addresses may be unreachable, so it
// is enough that all addresses of the other family have refused.
func (p *Planner) HasUndecidedName() bool {
	for _, e := range p.targets.direct {
		name := p.targets.configured(e)
		if !name.IsName() {
			continue
		}
		refused, undecided := map[bool]bool{}, map[bool]bool{} // by whether the family is IPv4
		for _, t := range name.addressTargets() {
			switch is4 := t.endpoint.addr.Is4(); {
			case reason.Misconfigured(t.err):
				refused[is4] = true
			case !t.hasName(p.self):
				undecided[is4] = true
			}
		}
		allRefused := refused[true] && !undecided[true] || refused[false] && !undecided[false]
		if len(undecided) > 0 && !allRefused {
			return true
		}
	}
	return false
}

// An Outcome tells what has become of a configured target since it was last added.
type Outcome struct {
	Peers   []peer.Name // the members at its addresses, which may include the local peer
	Err     error       // why it leads to no other member
	Pending bool        // an address has yet to be tried
}

// Outcome returns the outcome of a target, which must be spelled as it was added.
func (p *Planner) Outcome(text string) Outcome {
	e, known := p.targets.direct[text]
	if !known {
		return Outcome{Err: errors.New("the target was removed")}
	}
	target := p.targets.configured(e)
	if target.Nickname() != "" {
		target = p.summarizeHost(target)
	}
	o := Outcome{Pending: target.IsName() && !target.tried}
	current := namePass{targetSet: p.targets, situation: situation{conns: p.connList(), members: p.directory()}}
	for _, t := range target.addressTargets() {
		name, guessed := p.memberAt(t, &current)
		unfinished := !t.tried || t.err == nil
		switch {
		case name != 0 && name != p.self:
			o.Pending = o.Pending || guessed && unfinished
		case name == p.self, errors.Is(t.err, reason.ErrSelf):
			name = p.self
			o.Pending = o.Pending || t.isDoubtful()
		case unfinished:
			o.Pending = true
		}
		if name != 0 && !slices.Contains(o.Peers, name) {
			o.Peers = append(o.Peers, name)
		}
	}
	slices.Sort(o.Peers)
	switch {
	case slices.ContainsFunc(o.Peers, func(name peer.Name) bool { return name != p.self }):
	case target.IsName():
		o.Err = p.failure(target)
	case len(o.Peers) == 0 && target.tried:
		o.Err = target.err
	}
	return o
}

// AwaitsTargets reports whether an address of a configured target has yet to be tried.
func (p *Planner) AwaitsTargets() bool {
	for text := range p.targets.direct {
		if p.Outcome(text).Pending {
			return true
		}
	}
	return false
}

// memberAt returns the member that an address leads to, or 0. It does not wait for the next pass. See
// namePass.owner for guessed.
func (p *Planner) memberAt(t *Target, current *namePass) (name peer.Name, guessed bool) {
	if t.address != nil {
		return current.owner(t.address)
	}
	if name := p.targets.neighbourAt(t, current.conns); name != 0 {
		return name, false
	}
	if name := current.members.host(t); name != 0 {
		return name, false
	}
	if t.answered == p.self || p.topo.Graph().Reaches(t.answered) {
		return t.answered, false
	}
	return 0, false
}
