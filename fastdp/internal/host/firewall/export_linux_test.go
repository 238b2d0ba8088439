package firewall

import (
	"context"
	"encoding/binary"
	"path/filepath"
	"slices"
	"testing"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// AddLegacy adds the rules of Weave Net, and one of another program, to the table filter of iptables-legacy: the chain
// WEAVE-EXPOSE, rules in FORWARD that jump to it or accept, and a rule that accepts traffic received from the device other.
func AddLegacy(bridge, other string) error {
	return addLegacy("WEAVE-EXPOSE", bridge, plainRule(bridge, bridge, xtAccept), plainRule(other, "", xtAccept))
}

// AddLegacyPolicy does the same for the policy controller, which drops what leaves by the bridge.
func AddLegacyPolicy(bridge, other string) error {
	return addLegacy("WEAVE-NPC", bridge, plainRule("", bridge, xtDrop), plainRule("", other, xtDrop))
}

// addLegacy adds a chain, and to FORWARD a jump to it and further rules.
func addLegacy(name, bridge string, rules ...xtRule) error {
	t, err := xtIPv4.read("filter") // which creates the table
	if err != nil {
		return err
	}

	chain := &xtChain{name: name, head: t.end, last: plainRule("", "", xtReturn)}
	chain.head.data = slices.Clone(t.end.data)
	copy(chain.head.target().options(), name+"\x00")
	t.chains = append(t.chains, chain)

	jump := plainRule("", bridge, 0)
	jump.jump = chain
	t.forward().rules = append([]xtRule{jump}, rules...)
	return t.write()
}

// plainRule returns a rule without a comment for the given interfaces, "" for any.
func plainRule(in, out string, verdict int32) xtRule {
	v := xtIPv4
	e := v.accepting(rule{in: named(in), out: named(out)}, "").xtEntry
	e.data = slices.Concat(e.data[:v.matchesAt()], e.target())
	binary.NativeEndian.PutUint16(e.data[v.targetOffset():], uint16(v.matchesAt()))
	binary.NativeEndian.PutUint16(e.data[v.nextOffset():], uint16(len(e.data)))
	e.setVerdict(verdict)
	return xtRule{xtEntry: e, origin: xtAdded}
}

// Legacy lists the entries in the table filter of iptables-legacy: the interfaces of a rule, or the name of a chain.
func Legacy() (list []string, err error) {
	t, err := xtIPv4.read("filter")
	if err != nil {
		return nil, err
	}

	for _, c := range t.chains {
		if c.name != "" {
			list = append(list, ">"+c.name)
		}
		for _, r := range c.all() {
			list = append(list, r.link(xtIn).name+">"+r.link(xtOut).name)
		}
	}
	return append(list, ">"+t.end.chainName()), nil
}

// SetLegacyForward gives the FORWARD chain of an empty iptables-legacy table a policy and rules. Each
// rule is an input interface, an output interface and "ACCEPT" or "DROP".
func SetLegacyForward(policy string, rules ...[3]string) error {
	t, err := xtIPv4.read("filter")
	if err != nil {
		return err
	}

	verdicts := map[string]int32{"ACCEPT": xtAccept, "DROP": xtDrop}
	forward := t.forward()
	forward.last.setVerdict(verdicts[policy])
	for _, r := range rules {
		forward.rules = append(forward.rules, plainRule(r[0], r[1], verdicts[r[2]]))
	}
	return t.write()
}

// WatchForward calls f after the changes to which a Keeper reacts without delay.
func WatchForward(ctx context.Context, f func()) error { return nft.Watch(ctx, 0, changesForward, f) }

// HideExtensions makes this package and the nft program behave as on a host without iptables.
func HideExtensions(t *testing.T) {
	t.Setenv("XTABLES_LIBDIR", t.TempDir())
	patterns := extensionPatterns
	t.Cleanup(func() { extensionPatterns = patterns })
	extensionPatterns = nil
}

// PrivateLock gives this package its own lock for iptables-legacy, and returns the lock's path.
func PrivateLock(t *testing.T) string {
	shared := xtLockFile
	t.Cleanup(func() { xtLockFile = shared })
	xtLockFile = filepath.Join(t.TempDir(), "xtables.lock")
	return xtLockFile
}

// Inspect is like Check, but reads the rules of other programs even if that is not due.
func (k *Keeper) Inspect() error {
	k.foreignChange.Store(true)
	return k.Check()
}
