package firewall

import (
	"context"
	"encoding/binary"
	"slices"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
)

// AddLegacy adds the rules of Weave Net, and one of another program, to the table filter of iptables-legacy: the chain
// WEAVE-EXPOSE, rules in FORWARD that jump to it or accept, and a rule that accepts traffic received from the device other.
func AddLegacy(bridge, other string) error {
	return addLegacy("WEAVE-EXPOSE", bridge, xtRule(bridge, bridge, xtAccept), xtRule(other, "", xtAccept))
}

// AddLegacyPolicy does the same for the policy controller, which drops what leaves by the bridge.
func AddLegacyPolicy(bridge, other string) error {
	return addLegacy("WEAVE-NPC", bridge, xtRule("", bridge, xtDrop), xtRule("", other, xtDrop))
}

// addLegacy adds a chain, and to FORWARD a jump to it and two rules.
func addLegacy(name, bridge string, rules ...xtEntry) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	t := xtTable{}
	copy(t.Name[:], "filter")
	if err := xtGet(socket, xtInfo, unsafe.Pointer(&t), unsafe.Sizeof(t)); err != nil { // which makes the table
		return err
	}
	t, entries, err := readXT(socket, "filter")
	if err != nil {
		return err
	}
	const forward, output = 2, 3 // hooks
	const rule = xtHeader + xtTargetHeader + 8
	chain := uint32(0)
	for _, e := range entries[:3] {
		chain += uint32(len(e))
	}
	chain += 3*rule + uint32(len(entries[3]))
	head := slices.Clone(entries[3])
	copy(head.target()[xtTargetHeader:], name+"\x00")
	added := append([]xtEntry{xtRule("", bridge, int32(chain))}, rules...)
	entries = slices.Concat(entries[:1], added, entries[1:3], []xtEntry{head, xtRule("", "", -5)}, entries[3:])
	t.Underflow[forward] += 3 * rule
	t.HookEntry[output] += 3 * rule
	t.Underflow[output] += 3 * rule
	return replaceXT(socket, t, entries, func(int) bool { return true })
}

// xtRule returns a rule with a jump or a verdict for the given interfaces, "" for any.
func xtRule(in, out string, verdict int32) xtEntry {
	e := make(xtEntry, xtHeader+xtTargetHeader+8)
	for at, name := range map[int]string{16: in, 32: out} {
		if name != "" {
			copy(e[at:], name)
			copy(e[at+32:], slices.Repeat([]byte{0xff}, len(name)+1))
		}
	}
	binary.NativeEndian.PutUint16(e[xtTargetAt:], xtHeader)
	binary.NativeEndian.PutUint16(e[xtNextAt:], uint16(len(e)))
	binary.NativeEndian.PutUint16(e[xtHeader:], xtTargetHeader+8)
	binary.NativeEndian.PutUint32(e[xtHeader+xtTargetHeader:], uint32(verdict))
	return e
}

// Legacy lists the entries in the table filter of iptables-legacy: the interfaces of a rule, or the name of a chain.
func Legacy() (list []string, err error) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return nil, err
	}
	defer unix.Close(socket)
	_, entries, err := readXT(socket, "filter")
	for _, e := range entries {
		list = append(list, unix.ByteSliceToString(e[16:32])+">"+unix.ByteSliceToString(e[32:48])+e.chain())
	}
	return list, err
}

// SetLegacyForward gives the FORWARD chain of an empty iptables-legacy table a policy and rules. Each
// rule is an input interface, an output interface and "ACCEPT" or "DROP".
func SetLegacyForward(policy string, rules ...[3]string) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	t, entries, err := readXT(socket, "filter")
	if err != nil {
		return err
	}
	verdicts := map[string]int32{"ACCEPT": xtAccept, "DROP": xtDrop}
	var chain []xtEntry
	for _, r := range append(rules, [3]string{"", "", policy}) {
		chain = append(chain, xtRule(r[0], r[1], verdicts[r[2]]))
	}
	added := uint32(len(rules) * len(chain[0]))
	t.Underflow[unix.NF_INET_FORWARD] += added
	t.HookEntry[unix.NF_INET_LOCAL_OUT] += added
	t.Underflow[unix.NF_INET_LOCAL_OUT] += added
	return replaceXT(socket, t, slices.Concat(entries[:1], chain, entries[2:]), func(int) bool { return true })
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
