package firewall

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// readFilter returns the filter table of iptables-legacy without the rules of Weave Net, so that an
// obstacle is known before those rules are removed. It returns nil if there is no such table.
func readFilter(bridge string, v6 bool) *xtTable {
	t, _ := readLegacy(xtVersionOf(v6), "filter") // openLegacyForward reports the error
	if t != nil && bridge == weaveNetBridge {
		(&WeaveNetRules{controller: true}).removeFrom(t, "filter", bridge)
	}
	return t
}

// readFilterAsEnsured is like readFilter, but adds our rules, as [Ensure] would.
func readFilterAsEnsured(traffic Traffic) *xtTable {
	t := readFilter(traffic.Bridge, traffic.IPv6)
	if t != nil && len(traffic.Bridge) < unix.IFNAMSIZ {
		t.openForward(traffic.Bridge, Rules{Bridge: traffic.Bridge}.forwarding())
	}
	return t
}

// legacyObstacles describes a filter table of iptables-legacy, if it may drop the traffic. The table
// may be nil.
func legacyObstacles(t Traffic, table *xtTable) []Obstacle {
	if table == nil || (t.Kind == Bridged && !t.class().BridgeNetfilter) {
		return nil
	}

	judge := table.forwardExtent
	if t.Kind == ToDNS || t.Kind == FromPeers {
		judge = table.inputExtent
	}
	extent, drops := judge(t)
	if !drops {
		return nil
	}

	program := table.version.program
	o := Obstacle{Cause: fmt.Sprintf("%s has rules that may drop %s", program, t.Kind), Extent: extent}
	if extent == All {
		o.Cause = fmt.Sprintf("%s drops %s", program, t.Kind)
		o.cutsOff = t.Kind == Bridged
	}
	if plainName.MatchString(t.Bridge) {
		o.Fix = t.iptablesFix(program)
	}
	return []Obstacle{o}
}

// cutsOff reports whether the table drops all connections between the containers of a bridge.
func (t *xtTable) cutsOff(bridge string) bool {
	found := legacyObstacles(Traffic{Kind: Bridged, Bridge: bridge}, t)
	return len(found) > 0 && found[0].cutsOff
}

// inputExtent judges traffic to the host. It does not follow jumps, and takes any rule that mentions
// the port for an exception.
func (t *xtTable) inputExtent(traffic Traffic) (extent Extent, drops bool) {
	dropsAll := func(r xtRule) bool { return r.drops() && r.unconditional() }
	if !slices.ContainsFunc(t.builtIn(unix.NF_INET_LOCAL_IN).all(), dropsAll) {
		return Some, false
	}

	port := binary.NativeEndian.AppendUint16(nil, traffic.Port) // as the matches tcp, udp and multiport store it
	for _, c := range t.chains {
		for _, r := range c.rules {
			matches, _ := r.matches()
			if slices.ContainsFunc(matches, func(m xtExtension) bool { return bytes.Contains(m.options(), port) }) {
				return Some, true
			}
		}
	}
	return Likely, true
}

// forwardExtent judges the first packets of forwarded connections.
func (t *xtTable) forwardExtent(traffic Traffic) (extent Extent, drops bool) {
	w := xtWalk{Traffic: traffic, chains: map[*xtChain]xtFate{}}
	switch f := w.through(t.forward()); {
	case !f.accepted:
		return All, f.dropped
	case f.droppedByDefault:
		return Likely, true
	default:
		return Some, f.dropped
	}
}

// An xtFate says what may happen to some of the packets that enter a chain.
type xtFate struct {
	accepted, dropped, returned bool
	droppedByDefault            bool // a rule drops all packets that earlier rules have left
}

// An xtWalk follows the packets of some traffic through the chains of a table.
type xtWalk struct {
	Traffic
	chains map[*xtChain]xtFate // each chain is evaluated once
}

func (w xtWalk) through(c *xtChain) (f xtFate) {
	if known, ok := w.chains[c]; ok {
		return known
	}
	w.chains[c] = xtFate{} // the kernel refuses loops
	defer func() { w.chains[c] = f }()

	for _, r := range c.all() {
		applies := w.applies(r.xtEntry)
		if applies == never {
			continue
		}

		result, continues := w.apply(r)
		f.accepted = f.accepted || result.accepted
		f.dropped = f.dropped || result.dropped
		f.returned = f.returned || result.returned
		if applies == always {
			f.droppedByDefault = f.droppedByDefault || result.droppedByDefault
			if !continues {
				break
			}
		}
	}

	// A RETURN in a built-in chain applies the policy.
	if c.name == "" && f.returned {
		f.accepted = f.accepted || c.last.verdict() == xtAccept
		f.dropped = f.dropped || c.last.drops()
	}
	return f
}

// apply returns the fate of the packets that match a rule, and whether some reach the next rule.
func (w xtWalk) apply(r xtRule) (f xtFate, continues bool) {
	switch {
	case r.jump != nil && r.isGoto():
		return w.through(r.jump), false
	case r.jump != nil:
		f = w.through(r.jump)
		continues, f.returned = f.returned, false
		f.droppedByDefault = f.droppedByDefault && !continues
		return f, continues
	case r.drops():
		return xtFate{dropped: true, droppedByDefault: true}, false
	case r.verdict() == xtAccept:
		return xtFate{accepted: true}, false
	case r.verdict() == xtReturn:
		return xtFate{returned: true}, false
	case r.targetName() == "NFQUEUE":
		return xtFate{accepted: true, dropped: true}, false
	}
	return xtFate{}, true
}

// A coverage says to how many packets of some traffic a condition applies.
type coverage uint8

const (
	never coverage = iota
	possibly
	always
)

func coverageOf(all bool) coverage {
	if all {
		return always
	}
	return never
}

// applies evaluates the conditions of an entry.
func (w xtWalk) applies(e xtEntry) coverage {
	result := min(coverageOf(e.link(xtIn).matches(w.Bridge)), e.covers(xtIn, w.Subnet))

	// Routed traffic leaves by an unknown device other than the bridge, for an unknown address.
	switch out := e.link(xtOut); {
	case w.Kind == Bridged:
		result = min(result, coverageOf(out.matches(w.Bridge)), e.covers(xtOut, w.Subnet))
	case out == named(w.Bridge):
		result = never
	case out == link{}, out == notNamed(w.Bridge):
		result = min(result, e.covers(xtOut, netip.Prefix{}))
	default:
		result = min(result, possibly)
	}

	if !e.anyProtocol() {
		result = min(result, possibly)
	}

	matches, _ := e.matches()
	for _, m := range matches {
		if states, ok := m.states(); ok {
			result = min(result, coverageOf(states&expr.CtStateBitNEW != 0))
		} else {
			result = min(result, possibly)
		}
	}
	return result
}

// covers evaluates the condition on an address for a subnet, which is zero if it is not known.
func (e xtEntry) covers(s xtSide, subnet netip.Prefix) coverage {
	addr, mask := e.address(s)
	negated := e.negated()&s.notAddress() != 0
	if allZero(mask) {
		return coverageOf(!negated)
	}

	bits, size := net.IPMask(mask).Size() // size is 0 if the mask is no prefix
	first, _ := netip.AddrFromSlice(addr)
	switch prefix := netip.PrefixFrom(first, bits); {
	case size == 0 || !subnet.IsValid():
		return possibly
	case !prefix.Overlaps(subnet):
		return coverageOf(negated)
	case bits <= subnet.Bits():
		return coverageOf(!negated)
	}
	return possibly
}
