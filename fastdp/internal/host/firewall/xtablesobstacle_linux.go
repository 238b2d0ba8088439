package firewall

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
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
func readFilterAsEnsured(spec trafficSpec) *xtTable {
	t := readFilter(spec.Bridge, spec.IPv6)
	if t == nil || max(len(spec.Bridge), len(spec.Interface)) >= unix.IFNAMSIZ {
		return t
	}

	rules := Rules{Bridge: spec.Bridge}
	if spec.Interface != "" {
		rules.Networks = []Network{{Interface: spec.Interface}}
	}
	t.openForward(spec.Bridge, rules.forwarding(), false)
	return t
}

// legacyObstacles describes a filter table of iptables-legacy, if it may drop the traffic. The table
// may be nil.
func legacyObstacles(t trafficSpec, table *xtTable) []traffic.Obstacle {
	if table == nil || (t.Kind == traffic.Bridged && !t.class().BridgeNetfilter) {
		return nil
	}

	judge := table.forwardObstacle
	if t.Kind == traffic.ToDNS || t.Kind == traffic.FromPeers {
		judge = table.inputObstacle
	}
	o, drops := judge(t)
	if !drops {
		return nil
	}

	program := table.version.program
	if o.Extent != traffic.All {
		o.Cause = fmt.Sprintf("%s has rules that may drop %s%s", program, t.Kind, t.qualified())
	}
	if plainName.MatchString(t.Bridge) {
		o.Fix = t.iptablesFix(program)
	}
	return []traffic.Obstacle{o}
}

// inputObstacle judges traffic to the host. It does not follow jumps, and takes any rule that mentions
// the port for an exception, unless that rule is for another device.
func (t *xtTable) inputObstacle(spec trafficSpec) (o traffic.Obstacle, drops bool) {
	dropsAll := func(r xtRule) bool { return r.drops() && r.unconditional() }
	if !slices.ContainsFunc(t.builtIn(unix.NF_INET_LOCAL_IN).all(), dropsAll) {
		return o, false
	}

	port := binary.NativeEndian.AppendUint16(nil, spec.Port) // as the matches tcp, udp and multiport store it
	for _, c := range t.chains {
		for _, r := range c.rules {
			if spec.Kind == traffic.ToDNS && !r.link(xtIn).matches(spec.device()) {
				continue
			}

			matches, _ := r.matches()
			if slices.ContainsFunc(matches, func(m xtExtension) bool { return bytes.Contains(m.options(), port) }) {
				return traffic.Obstacle{Extent: traffic.Some}, true
			}
		}
	}
	return traffic.Obstacle{Extent: traffic.Likely}, true
}

// forwardObstacle judges the first packets of forwarded TCP and UDP connections.
func (t *xtTable) forwardObstacle(spec trafficSpec) (o traffic.Obstacle, drops bool) {
	ofTCP, ofUDP := t.fate(spec, tcp), t.fate(spec, udp)
	all := func(f xtFate, qualifiers ...string) traffic.Obstacle {
		return traffic.Obstacle{
			Cause:   fmt.Sprintf("%s drops %s%s", f.culprit, spec.Kind, spec.qualified(qualifiers...)),
			Extent:  traffic.All,
			CutsOff: !ofTCP.accepted,
		}
	}

	switch {
	case !ofTCP.accepted && !ofUDP.accepted:
		return all(ofTCP), ofTCP.dropped
	case !ofTCP.accepted:
		return all(ofTCP, "TCP"), ofTCP.dropped
	case !ofUDP.accepted:
		return all(ofUDP, "UDP"), ofUDP.dropped
	case ofTCP.droppedByDefault || ofUDP.droppedByDefault:
		return traffic.Obstacle{Extent: traffic.Likely}, true
	}
	return traffic.Obstacle{Extent: traffic.Some}, ofTCP.dropped || ofUDP.dropped
}

// fate follows the first packets of forwarded connections through FORWARD.
func (t *xtTable) fate(spec trafficSpec, p protocol) xtFate {
	return xtWalk{trafficSpec: spec, protocol: p, chains: map[*xtChain]xtFate{}}.through(t.forward())
}

// describe names a rule of FORWARD or of a user-defined chain.
func (c *xtChain) describe(r xtRule) string {
	name := strings.ReplaceAll(cmp.Or(c.name, "FORWARD"), "`", "'") // backquotes mark commands
	if r.number == 0 {
		return fmt.Sprintf("the policy of the %s chain %s", r.program, name)
	}
	return fmt.Sprintf("rule %d of the %s chain %s", r.number, r.program, name)
}

// An xtFate says what may happen to some of the packets that enter a chain.
type xtFate struct {
	accepted, dropped, returned bool
	droppedByDefault            bool   // a rule drops all packets that earlier rules have left
	culprit                     string // the last rule that drops some
}

// An xtWalk follows the packets of some traffic through the chains of a table.
type xtWalk struct {
	trafficSpec
	protocol protocol
	chains   map[*xtChain]xtFate // each chain is evaluated once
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
		if result.dropped {
			f.culprit = cmp.Or(result.culprit, c.describe(r))
		}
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
		if c.last.drops() {
			f.dropped, f.culprit = true, c.describe(c.last)
		}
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
	result := min(coverageOf(e.link(xtIn).matches(w.device())), e.covers(xtIn, w.Subnet))

	// Routed traffic leaves by an unknown device other than the bridge, for an unknown address.
	switch out := e.link(xtOut); {
	case w.Kind == traffic.Bridged:
		result = min(result, coverageOf(out.matches(w.Bridge)), e.covers(xtOut, w.Subnet))
	case out == named(w.Bridge), out == named(w.device()):
		result = never
	case out == link{}, out == notNamed(w.Bridge), out == notNamed(w.device()):
		result = min(result, e.covers(xtOut, netip.Prefix{}))
	default:
		result = min(result, possibly)
	}

	result = min(result, e.coversProtocol(w.protocol))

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

// coversProtocol evaluates the conditions on the protocol and on fragments.
func (e xtEntry) coversProtocol(p protocol) coverage {
	const notProtocol = 0x40 // XT_INV_PROTO

	result := always
	if number := e.uint16(e.protocolAt()); number != 0 {
		result = coverageOf((number == int(p)) != (e.negated()&notProtocol != 0))
	}
	if e.data[e.flagsAt]&^(e.gotoFlag|e.protoFlag) != 0 {
		result = min(result, possibly)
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
