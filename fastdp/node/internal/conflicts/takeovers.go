package conflicts

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A takeover is a claim, by ARP or neighbour discovery, for an address that another interface still
// has. Floating addresses and reused addresses change their MAC address too, but then the previous
// holder has given up the address. Only the holder's host can tell these cases apart. A claim may be a
// unicast frame that never reaches that host, so the claimant's host also sends it a notice.

const (
	// grace is how long the previous holder of a floating address has to give it up.
	grace = 2 * time.Second
	// claimLifetime is how long a takeover is reported after its last claim. The forwarder repeats a
	// claim at most once a minute.
	claimLifetime = 3 * time.Minute

	maxPending          = 4096 // addresses
	maxClaimsPerAddress = 4
)

// claim describes, in a notice, a station at the sender that has claimed an address of the recipient.
type claim struct {
	MAC, Previous overlay.MAC
	Owner         string `json:",omitempty"`
}

// sighting is a claim that waits for the grace period to end.
type sighting struct {
	vswitch.Claim
	at      time.Time
	noticed bool // it comes from a notice, so its order among the frames is unknown
}

// move is a claim that has replaced the claim of another interface.
type move struct {
	vswitch.Claim
	last     time.Time
	holder   string // the ID of the local interface that has the address; empty if it is at PreviousPeer
	claimant string // the ID of the local interface that has sent the claim, if it is known
	assigned bool   // the claimant had the address on its interface
	floating bool   // the holder has added the address by itself
}

// takeovers holds the recent claims. The Monitor's mu must not be acquired while mu is held.
type takeovers struct {
	wake chan struct{}

	mu       sync.Mutex
	pending  map[netip.Addr][]sighting // oldest first
	suffered map[netip.Addr]move       // for addresses on this host
	made     map[netip.Addr]move       // by this host's stations, for addresses on other hosts
	// explained holds when an address was last reported as an address conflict. Earlier claims were part
	// of that conflict, and must not outlast it as a takeover.
	explained map[netip.Addr]time.Time
}

// Observe records a claim. Pass it to [vswitch.Forwarder.ObserveClaims]. It does not block.
func (m *Monitor) Observe(c vswitch.Claim) { m.takeovers.add(sighting{Claim: c, at: time.Now()}) }

func (t *takeovers) add(s sighting) {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := t.pending[s.Addr]
	if list == nil && len(t.pending) >= maxPending {
		return
	}
	if len(list) == maxClaimsPerAddress {
		list = list[:len(list)-1] // keeps the oldest claims, so that they come of age, and the latest
	}
	t.pending[s.Addr] = append(list, s)
	chans.Wake(t.wake)
}

// noticed handles the claims in a notice that replaces the given previous claims of its sender.
func (t *takeovers) noticed(from peer.Name, before, claims map[netip.Addr]claim) {
	for addr, c := range claims {
		t.add(sighting{vswitch.Claim{Addr: addr, MAC: c.MAC, Peer: from, PreviousMAC: c.Previous}, time.Now(), true})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for addr := range before {
		if _, still := claims[addr]; still {
			continue
		}
		if t.suffered[addr].Peer == from {
			delete(t.suffered, addr)
		}
		if list := t.pending[addr]; list != nil {
			t.pending[addr] = slices.DeleteFunc(list, func(s sighting) bool { return s.Peer == from })
		}
	}
}

// watchClaims evaluates the claims until ctx is canceled. It sleeps while no claims are pending.
func (m *Monitor) watchClaims(ctx context.Context) {
	logged := map[netip.Addr]move{}
	for busy := false; ; {
		if !busy {
			select {
			case <-m.takeovers.wake:
			case <-ctx.Done():
				return
			}
		}
		if backoff.Sleep(ctx, grace) != nil {
			return
		}
		busy = m.judge(time.Now())
		logged = m.logChanges(logged)
	}
}

// judge updates the takeovers. It reports whether it has to run again without a new claim.
func (m *Monitor) judge(now time.Time) (busy bool) {
	t, local := &m.takeovers, newSnapshot(m.cfg.Interfaces())
	t.mu.Lock()
	ripe := map[netip.Addr][]sighting{}
	for addr, list := range t.pending {
		if len(list) == 0 || now.Sub(list[0].at) >= grace {
			ripe[addr] = list
			delete(t.pending, addr)
		}
	}
	t.mu.Unlock()

	// The forwarder waits for mu, so the system calls for MAC addresses are made without it.
	var found []move
	reclaimed := map[netip.Addr]bool{}
	for addr, list := range ripe {
		for i, s := range list {
			if now.Sub(s.at) < grace && i == len(list)-1 {
				t.add(s)
				continue
			}
			latest := !s.noticed && !slices.ContainsFunc(list[i+1:], func(s sighting) bool { return !s.noticed })
			if mv, ok := m.classify(local, s, latest); ok {
				found = append(found, mv)
			} else if own := local.holder(addr, overlay.MAC{}); latest && own != nil && !overlayip.Has(own.Assigned, addr) {
				reclaimed[addr] = true // a floating address is back
			}
		}
	}
	duplicates := m.duplicateAddrs()

	t.mu.Lock()
	defer t.mu.Unlock()
	changed := t.record(found)
	ended := func(mv move) bool {
		i := local.find(func(i Interface) bool { return i.ID == mv.claimant })
		return now.Sub(mv.last) > claimLifetime || mv.claimant != "" && (i == nil || mv.assigned && !overlayip.Has(i.Addrs, mv.Addr))
	}
	maps.DeleteFunc(t.suffered, func(addr netip.Addr, mv move) bool {
		holds := slices.ContainsFunc(local.byAddr[addr], func(i *Interface) bool { return i.ID == mv.holder })
		return !holds || ended(mv) || reclaimed[addr] || duplicates[addr]
	})
	before := len(t.made)
	if maps.DeleteFunc(t.made, func(_ netip.Addr, mv move) bool { return ended(mv) }); changed || len(t.made) != before {
		m.poke()
	}
	return len(t.pending)+len(t.suffered)+len(t.made) > 0
}

// classify returns the move that a claim stands for, if this host has to report it or to send a
// notice. latest is set if no later frame has claimed the address.
func (m *Monitor) classify(local snapshot, s sighting, latest bool) (mv move, ok bool) {
	mv = move{Claim: s.Claim, last: s.at}
	holder := local.holder(s.Addr, s.MAC)
	switch {
	case holder != nil && s.at.Before(holder.Changed):
		// The address has been reused since the claim. The holder's own claim would show that too, but it
		// can be late or lost.
		return mv, false
	case holder != nil && s.Peer == m.cfg.Self && s.MAC == holder.FirstMAC && local.sender(s.Claim) == nil:
		// The holder has sent the claim itself, and has changed its MAC address since.
		return mv, false
	case holder != nil:
		// An older claim counts only if it has displaced the holder. Otherwise it may come from a
		// container that had the address before.
		if !latest && !(s.PreviousMAC == holder.MAC() && overlayip.Has(holder.Assigned, s.Addr)) {
			return mv, false
		}
		mv.holder, mv.floating = holder.ID, !overlayip.Has(holder.Assigned, s.Addr)
	case s.Peer != m.cfg.Self || s.PreviousPeer == 0 || s.PreviousPeer == s.Peer || s.PreviousMAC == s.MAC:
		return mv, false
	}
	if s.Peer != m.cfg.Self {
		return mv, true
	}
	if i := local.sender(s.Claim); i != nil {
		if holder != nil && i.NetNS != "" && i.NetNS == holder.NetNS {
			return mv, false // Linux responds to ARP for any of its addresses on any interface
		}
		mv.claimant, mv.assigned = i.ID, overlayip.Has(i.Addrs, s.Addr)
	}
	return mv, true
}

// record adds moves, and reports whether a notice has to be sent. The caller must hold mu.
func (t *takeovers) record(moves []move) (notify bool) {
	for _, mv := range moves {
		table := t.suffered
		if mv.holder == "" {
			table = t.made
		}
		if old, known := table[mv.Addr]; known || len(table) < maxEntries {
			table[mv.Addr] = mv
			notify = notify || mv.holder == "" && old.Claim != mv.Claim
		}
	}
	return notify
}

// duplicateAddrs returns the addresses that were allocated twice, which are reported as such.
func (m *Monitor) duplicateAddrs() map[netip.Addr]bool {
	addrs := map[netip.Addr]bool{}
	for _, n := range m.current() {
		for addr := range n.Duplicates {
			addrs[addr] = true
		}
		for addr := range n.Holders {
			addrs[addr] = true
		}
	}
	return addrs
}

func (t *takeovers) list() (suffered, made map[netip.Addr]move) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.suffered), maps.Clone(t.made)
}

// addClaims adds the claims of this host's stations to the notices.
func (m *Monitor) addClaims(out map[peer.Name]notice) {
	_, made := m.takeovers.list()
	for addr, mv := range made {
		n := out[mv.PreviousPeer]
		if n.Claims == nil {
			n.Claims = map[netip.Addr]claim{}
		}
		n.Claims[addr] = claim{mv.MAC, mv.PreviousMAC, m.cfg.Describe(mv.claimant)}
		out[mv.PreviousPeer] = n
	}
}

// logChanges logs the takeovers that have begun or ended since the set in logged, and returns the
// current set.
func (m *Monitor) logChanges(logged map[netip.Addr]move) map[netip.Addr]move {
	current, _ := m.takeovers.list()
	for addr, mv := range current {
		if _, known := logged[addr]; !known {
			m.cfg.Log.Warn("address taken over", "addr", addr, "owner", m.cfg.Describe(mv.holder), "by", m.claimant(mv), "peer", mv.Peer)
		}
	}
	for addr := range logged {
		if _, still := current[addr]; !still {
			m.cfg.Log.Info("address takeover ended", "addr", addr)
		}
	}
	return current
}

// claimant describes the sender of a claim.
func (m *Monitor) claimant(mv move) string {
	name := m.cfg.Describe(mv.claimant)
	if c := m.current()[mv.Peer].Claims[mv.Addr]; c.MAC == mv.MAC {
		name = c.Owner
	}
	return fmt.Sprintf("%s (%s)", cmp.Or(name, "a container"), mv.MAC)
}

// unexplained returns the takeovers that are not part of a current or a past address conflict.
func (t *takeovers) unexplained(now time.Time, known []problem.Problem) map[netip.Addr]move {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.explained, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > 2*claimLifetime })
	for _, c := range known {
		if addr, err := netip.ParseAddr(c.Subject); err == nil {
			t.explained[addr] = now
		}
	}
	list := maps.Clone(t.suffered)
	maps.DeleteFunc(list, func(addr netip.Addr, mv move) bool { return mv.last.Before(t.explained[addr].Add(grace)) })
	return list
}

// isExtra reports whether package attach reports the conflict, with a better remedy. It does so if a
// container has added an address from the range that is in use on this host, or that could not be
// reserved.
func (m *Monitor) isExtra(mv move) bool {
	if m.cfg.IPAM == nil || !m.cfg.Range.Contains(mv.Addr) {
		return false
	}
	return mv.assigned || mv.floating && len(m.holders(map[netip.Addr]string{mv.Addr: ""})) == 0
}

// takeoverConflicts returns the takeovers of addresses that have no conflict in known yet.
func (m *Monitor) takeoverConflicts(s *diagnose.Snapshot, known []problem.Problem) (list []problem.Problem) {
	suffered := m.takeovers.unexplained(time.Now(), known)
	for _, addr := range slices.SortedFunc(maps.Keys(suffered), netip.Addr.Compare) {
		mv := suffered[addr]
		if m.isExtra(mv) {
			continue
		}
		holder, claimant := m.cfg.Describe(mv.holder)+" on "+hostName(s, s.Mesh.Name), m.claimant(mv)+" on "+hostName(s, mv.Peer)
		list = append(list, problem.AddressTakeover.NewConflict(addr.String(), holder, claimant))
	}
	return list
}
