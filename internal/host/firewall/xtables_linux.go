package firewall

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The interface of iptables-legacy, from linux/netfilter_ipv4/ip_tables.h: a table is read and replaced as a whole. It is a list
// of entries. A user-defined chain begins with an entry whose target ERROR contains its name. A jump is the offset of an entry.
const (
	xtReplace = 64 // to set
	xtInfo    = 64 // to get
	xtEntries = 65 // to get

	xtHeader       = 112 // of an entry: addresses, interfaces, offsets, counters
	xtTargetHeader = 32  // size, name, revision
	xtNameLen      = 29
	xtTargetAt     = 88 // position of the target's offset in an entry
	xtNextAt       = 90 // position of the next entry's offset in an entry

	xtDrop, xtAccept = -1, -2
	invertOut        = 2 // the rule matches all other interfaces
)

// xtTable is struct ipt_getinfo.
type xtTable struct {
	Name                 [32]byte
	Hooks                uint32
	HookEntry, Underflow [5]uint32
	Entries, Size        uint32
}

// xtReplacement is struct ipt_replace. The entries follow it.
type xtReplacement struct {
	Name                 [32]byte
	Hooks, Entries, Size uint32
	HookEntry, Underflow [5]uint32
	OldEntries           uint32
	Counters             unsafe.Pointer // to a buffer with 16 bytes for each old entry
}

// xtEntry is a rule or the beginning of a chain: struct ipt_entry.
type xtEntry []byte

func (e xtEntry) target() []byte { return e[binary.NativeEndian.Uint16(e[xtTargetAt:]):] }

func (e xtEntry) targetName() string { return unix.ByteSliceToString(e.target()[2 : 2+xtNameLen]) }

// chain returns the name of the user-defined chain that begins with the entry, "" for other entries.
func (e xtEntry) chain() string {
	if e.targetName() != "ERROR" {
		return ""
	}
	return unix.ByteSliceToString(e.target()[xtTargetHeader:])
}

// verdict returns the offset of a jump, or a negative number for a verdict. ok is false if the target is not a standard one.
func (e xtEntry) verdict() (v int32, ok bool) {
	if e.targetName() != "" {
		return 0, false
	}
	return int32(binary.NativeEndian.Uint32(e.target()[xtTargetHeader:])), true
}

// readXT reads a table of iptables-legacy. The error wraps [os.ErrNotExist] if the table is not in use. It checks that first,
// since the kernel would otherwise create the table.
func readXT(socket int, name string) (t xtTable, entries []xtEntry, err error) {
	used, err := os.ReadFile("/proc/thread-self/net/ip_tables_names")
	if err != nil || !slices.Contains(strings.Fields(string(used)), name) {
		return t, nil, os.ErrNotExist
	}
	copy(t.Name[:], name)
	if err := xtGet(socket, xtInfo, unsafe.Pointer(&t), unsafe.Sizeof(t)); err != nil {
		return t, nil, err
	}
	const header = 40 // name and size, aligned
	buf := make([]byte, header+int(t.Size))
	copy(buf, name)
	binary.NativeEndian.PutUint32(buf[len(t.Name):], t.Size)
	if err := xtGet(socket, xtEntries, unsafe.Pointer(&buf[0]), uintptr(len(buf))); err != nil {
		return t, nil, err
	}
	for rest := buf[header:]; len(rest) >= xtHeader; {
		next := int(binary.NativeEndian.Uint16(rest[xtNextAt:]))
		if next < xtHeader || next > len(rest) {
			return t, nil, fmt.Errorf("table %s: invalid entry size %d", name, next)
		}
		entries, rest = append(entries, xtEntry(rest[:next])), rest[next:]
	}
	return t, entries, nil
}

func xtGet(socket, option int, value unsafe.Pointer, size uintptr) error {
	length := uint32(size)
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(socket), unix.IPPROTO_IP, uintptr(option),
		uintptr(value), uintptr(unsafe.Pointer(&length)), 0)
	if errno != 0 {
		return os.NewSyscallError("getsockopt", errno)
	}
	return nil
}

// replaceXT atomically replaces a table by a subset of its entries. Their counters are reset.
func replaceXT(socket int, t xtTable, entries []xtEntry, stays func(i int) bool) error {
	moved := map[uint32]uint32{} // new offsets; a removed entry has that of the next remaining one
	var kept []xtEntry
	old, size := uint32(0), uint32(0)
	for i, e := range entries {
		moved[old] = size
		old += uint32(len(e))
		if stays(i) {
			kept, size = append(kept, e), size+uint32(len(e))
		}
	}
	counters := make([]byte, 16*max(len(entries), 1))
	r := xtReplacement{
		Name: t.Name, Hooks: t.Hooks, Entries: uint32(len(kept)), Size: size, HookEntry: t.HookEntry, Underflow: t.Underflow,
		OldEntries: t.Entries, Counters: unsafe.Pointer(&counters[0]),
	}
	for hook := range r.HookEntry {
		if t.Hooks&(1<<hook) != 0 {
			r.HookEntry[hook], r.Underflow[hook] = moved[t.HookEntry[hook]], moved[t.Underflow[hook]]
		}
	}
	buf := append([]byte(nil), unsafe.Slice((*byte)(unsafe.Pointer(&r)), unsafe.Sizeof(r))...)
	for _, e := range kept {
		e = slices.Clone(e)
		if v, ok := e.verdict(); ok && v >= 0 {
			binary.NativeEndian.PutUint32(e.target()[xtTargetHeader:], moved[uint32(v)])
		}
		buf = append(buf, e...)
	}
	err := unix.SetsockoptString(socket, unix.IPPROTO_IP, xtReplace, string(buf))
	runtime.KeepAlive(counters)
	return os.NewSyscallError("setsockopt", err)
}

// forwards reports whether an entry is one of Weave Net's rules for traffic that enters or leaves by a bridge.
func (e xtEntry) forwards(bridge string) bool {
	const in, out, inMask, outMask, end, inverted = 16, 32, 48, 64, 80, 83
	v, _ := e.verdict()
	simple := binary.NativeEndian.Uint16(e[xtTargetAt:]) == xtHeader
	addresses := bytes.Equal(e[:in], make([]byte, in)) && binary.NativeEndian.Uint16(e[end:]) == 0
	name := append([]byte(bridge), 0)
	exact := func(at, mask int) bool {
		return bytes.HasPrefix(e[at:at+in], name) && bytes.Count(e[mask:mask+in], []byte{0xff}) == len(name)
	}
	entering, leaving := exact(in, inMask), exact(out, outMask)
	switch {
	case !addresses || !leaving:
		return false
	case entering:
		return simple && v == xtAccept && e[inverted]&^invertOut == 0
	case simple:
		return v == xtDrop && e[inverted] == 0 && unix.ByteSliceToString(e[in:out]) == "docker0"
	}
	match := unix.ByteSliceToString(e[xtHeader+2:][:xtNameLen])
	return v == xtAccept && e[inverted] == 0 && (match == "conntrack" || match == "state") && e[in] == 0
}

// removeLegacy removes chains and rules of a table of iptables-legacy in one step.
func (w *WeaveNetRules) removeLegacy(table, bridge string) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(socket)
	t, entries, err := readXT(socket, table)
	if err != nil {
		return err
	}
	var chains []string
	starts, offset, previous := map[uint32]string{}, uint32(0), ""
	for _, e := range entries {
		if previous != "" {
			starts[offset] = previous
		}
		if previous = e.chain(); previous != "" {
			chains = append(chains, previous)
		}
		offset += uint32(len(e))
	}
	remove := w.classify(table, chains)
	if len(remove) == 0 {
		return nil
	}
	inside := ""
	goes := make([]bool, len(entries))
	for i, e := range entries {
		if name := e.chain(); name != "" {
			inside = name
		}
		v, ok := e.verdict()
		leads := ok && v >= 0 && slices.Contains(remove, starts[uint32(v)])
		ours := !w.Policy && e.forwards(bridge) || w.controller && e.denies(bridge)
		goes[i] = leads || slices.Contains(remove, inside) || inside == "" && table == "filter" && ours
	}
	return replaceXT(socket, t, entries, func(i int) bool { return !goes[i] })
}
