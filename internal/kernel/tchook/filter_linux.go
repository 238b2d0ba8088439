package tchook

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Values from linux/pkt_sched.h, linux/pkt_cls.h and linux/rtnetlink.h.
const (
	clsactHandle, clsactParent  = 0xffff0000, 0xfffffff1
	ingressParent, egressParent = 0xfffffff2, 0xfffffff3

	attrKind, attrOptions    = 1, 2
	attrOpsLen, attrOps      = 4, 5
	attrFD, attrName, attrID = 6, 7, 11
	attrFlags, directAction  = 8, 1

	tcmsgSize = 20
)

// The priorities of our filters precede the priorities that tc chooses by itself, and leave the small numbers to
// programs that insist on them. Other releases recognize the filters by these values, and by signature and filterNames.
const (
	checksPriority = 67
	sealPriority   = 68
	clampPriority  = 69
	tunnelPriority = 100 // and 101
	filterHandle   = 1
)

// filterNames start the names of the Keeper's eBPF filters.
var filterNames = map[Role]string{Seal: "overweave-seal", Clamp: "overweave-mss"}

// signature is the first instruction of a filter with the role Checks. It has no effect.
var signature = bpf.RawInstruction{Op: unix.BPF_LDX | unix.BPF_IMM, K: 0x6f776e74} // "ownt"

// allProtocols is ETH_P_ALL in network byte order.
var allProtocols = uint32(binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}))

// A Filter is a filter of a clsact or ingress qdisc.
type Filter struct {
	Role    Role
	Program ebpf.ProgramID // 0 unless the filter runs an eBPF program
	Ops     []byte         // an array of struct sock_filter, if the filter runs classic BPF

	priority uint32
	name     string
}

func (h Hook) parent() uint32 {
	if h.egress {
		return egressParent
	}
	return ingressParent
}

// Filters returns the filters of a hook. The requests are raw because package netlink omits the kinds of filter that
// it does not know.
func Filters(c *netlink.Conn, h Hook) ([]Filter, error) {
	filters, err := dumpFilters(c, h.index, h.parent())
	if err != nil || !h.egress || len(filters) == 0 {
		return filters, err
	}
	// An ingress qdisc returns its filters for any parent, even for a parent that does not exist. Asking for
	// the qdisc itself would make some kernels send a notification.
	ofIngress, err := dumpFilters(c, h.index, egressParent+1)
	if len(ofIngress) > 0 {
		return nil, err
	}
	return filters, err
}

func dumpFilters(c *netlink.Conn, index int, parent uint32) ([]Filter, error) {
	list, err := nlmsg.Dump(c, unix.RTM_GETTFILTER, tcmsg(index, 0, parent, 0))
	if errors.Is(err, unix.EOPNOTSUPP) { // a kernel without tc has no filters
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list tc filters: %w", err)
	}
	var filters []Filter
	for _, m := range list {
		if f, ok := parseFilter(m.Data); ok {
			filters = append(filters, f)
		}
	}
	return filters, nil
}

// parseFilter decodes a message about a filter. It skips the heading that precedes the BPF filters of each priority.
func parseFilter(m []byte) (f Filter, ok bool) {
	if len(m) < tcmsgSize {
		return Filter{}, false
	}
	handle, info := binary.NativeEndian.Uint32(m[8:]), binary.NativeEndian.Uint32(m[16:])
	attrs := nlmsg.After(tcmsgSize, m)
	f.priority = info >> 16
	if attrs.Get(attrKind).Text() != "bpf" {
		return f, true
	}
	options := attrs.Get(attrOptions)
	f.Program = ebpf.ProgramID(options.Get(attrID).Int())
	f.Ops = options.Get(attrOps)
	f.name = options.Get(attrName).Text()
	switch {
	case handle == 0:
		return Filter{}, false
	case handle != filterHandle, info&0xffff != allProtocols, options.Get(attrFlags).Int() != directAction:
	case f.priority == checksPriority && bytes.HasPrefix(f.Ops, encode(signature)):
		f.Role = Checks
	case f.priority == sealPriority && strings.HasPrefix(f.name, filterNames[Seal]):
		f.Role = Seal
	case f.priority == clampPriority && strings.HasPrefix(f.name, filterNames[Clamp]):
		f.Role = Clamp
	case f.priority == tunnelPriority, f.priority == tunnelPriority+1:
		f.Role = Tunnel
	}
	return f, true
}

// SetTunnelFilters adds or replaces the filters of a VXLAN device: a classic program on its ingress hook, followed by
// an eBPF program on one of its hooks. program may be nil.
func SetTunnelFilters(c *netlink.Conn, h Hook, ingress []bpf.Instruction, program *ebpf.Program) error {
	raw, err := bpf.Assemble(ingress)
	if err != nil {
		return err
	}
	err = addFilter(c, Ingress(h.index), tunnelPriority, classicOptions(raw))
	if err != nil || program == nil {
		return err
	}
	return addFilter(c, h, tunnelPriority+1, programOption(program))
}

// addFilter adds or replaces a BPF filter in direct-action mode.
func addFilter(c *netlink.Conn, h Hook, priority uint32, options ...[]byte) error {
	// Without the flag Excl, this request succeeds if the qdisc exists, and fails if it is of the kind "ingress".
	_, err := nlmsg.Request(c, unix.RTM_NEWQDISC, netlink.Create|netlink.Acknowledge, tcmsg(h.index, clsactHandle, clsactParent, 0), kind("clsact"))
	switch {
	case errors.Is(err, unix.EINVAL) && h.egress:
		return unsupported("another program has added an ingress qdisc, which has no egress hook")
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.EOPNOTSUPP):
		return lacks(prereq.Clsact)
	case err != nil && !errors.Is(err, unix.EINVAL):
		return fmt.Errorf("add a clsact qdisc: %w", err)
	}
	flags := nlmsg.Attr(attrFlags, binary.NativeEndian.AppendUint32(nil, directAction))
	_, err = nlmsg.Request(c, unix.RTM_NEWTFILTER, netlink.Create|netlink.Acknowledge, filterHeader(h, priority), kind("bpf"),
		nlmsg.Attr(attrOptions, slices.Concat(options...), flags))
	if errors.Is(err, unix.ENOENT) {
		return lacks(prereq.BPFClassifier)
	}
	if err != nil {
		return fmt.Errorf("add a tc filter: %w", err)
	}
	return nil
}

// removeFilter removes one of our filters. It removes the clsact qdisc with its last filter, so that another
// program can add an ingress qdisc.
func removeFilter(c *netlink.Conn, h Hook, priority uint32) error {
	_, err := nlmsg.Request(c, unix.RTM_DELTFILTER, netlink.Acknowledge, filterHeader(h, priority), kind("bpf"))
	if err != nil {
		return fmt.Errorf("remove a tc filter: %w", err)
	}
	for _, other := range bothHooks(h.index) {
		filters, err := Filters(c, other)
		if err != nil || len(filters) > 0 {
			return err
		}
	}
	// This fails for another program's ingress qdisc, which must stay.
	_, _ = nlmsg.Request(c, unix.RTM_DELQDISC, netlink.Acknowledge, tcmsg(h.index, 0, clsactParent, 0), kind("clsact"))
	return nil
}

func classicOptions(program []bpf.RawInstruction) []byte {
	length := binary.NativeEndian.AppendUint16(nil, uint16(len(program)))
	return slices.Concat(nlmsg.Attr(attrOpsLen, length), nlmsg.Attr(attrOps, encode(program...)))
}

func programOption(p *ebpf.Program) []byte {
	return nlmsg.Attr(attrFD, binary.NativeEndian.AppendUint32(nil, uint32(p.FD())))
}

// encode returns a program as an array of struct sock_filter.
func encode(program ...bpf.RawInstruction) (ops []byte) {
	for _, raw := range program {
		ops = binary.NativeEndian.AppendUint16(ops, raw.Op)
		ops = append(ops, raw.Jt, raw.Jf)
		ops = binary.NativeEndian.AppendUint32(ops, raw.K)
	}
	return ops
}

// decode reverses encode.
func decode(ops []byte) []bpf.RawInstruction {
	program := make([]bpf.RawInstruction, len(ops)/unix.SizeofSockFilter)
	_, _ = binary.Decode(ops, binary.NativeEndian, program) // ops is long enough
	return program
}

func filterHeader(h Hook, priority uint32) []byte {
	return tcmsg(h.index, filterHandle, h.parent(), priority<<16|allProtocols)
}

// tcmsg returns a struct tcmsg.
func tcmsg(index int, handle, parent, info uint32) []byte {
	b := nlmsg.Header(8, unix.AF_UNSPEC, index)
	for _, n := range []uint32{handle, parent, info} {
		b = binary.NativeEndian.AppendUint32(b, n)
	}
	return b
}

func kind(name string) []byte { return nlmsg.Attr(attrKind, []byte(name+"\x00")) }
