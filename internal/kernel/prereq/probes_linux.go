package prereq

import (
	"encoding/binary"
	"errors"
	"net"
	"os"
	"slices"
	"unsafe"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	vishvananda "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// passiveProbes need neither privileges nor a namespace.
var passiveProbes = map[Requirement]func() error{
	NetNS: func() error {
		_, err := os.Stat("/proc/self/ns/net")
		return err
	},
	TUN: func() error {
		device, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
		if err != nil {
			return err
		}
		return device.Close()
	},
	IPv6:            func() error { return trySocket(unix.AF_INET6, unix.SOCK_DGRAM, 0) },
	OpenVSwitch:     findDatapath,
	BridgeNetfilter: findBridgeNetfilter,
}

// loopback is the index of the loopback device in every network namespace.
const loopback = 1

// activeProbe returns the function that tries out a requirement, or nil. The function leaves its
// devices and rules behind, so it must run in a temporary network namespace.
func activeProbe(r Requirement) func() error {
	named := vishvananda.NewLinkAttrs()
	named.Name = r.String()

	switch r {
	case Bridge:
		return func() error { return vishvananda.LinkAdd(&vishvananda.Bridge{LinkAttrs: named}) }
	case Veth:
		return func() error { return vishvananda.LinkAdd(&vishvananda.Veth{LinkAttrs: named, PeerName: "peer"}) }
	case VXLAN:
		return func() error { return vishvananda.LinkAdd(&vishvananda.Vxlan{LinkAttrs: named, VxlanId: 1}) }
	case PacketSockets:
		return func() error { return trySocket(unix.AF_PACKET, unix.SOCK_RAW, 0) }
	case XFRM:
		return tryXFRM
	case ESP4:
		return func() error { return tryESP(net.ParseIP("192.0.2.1")) }
	case ESP6:
		return func() error { return tryESP(net.ParseIP("2001:db8::1")) }
	case RoutingRules4:
		return func() error { return tryRoutingRule(unix.AF_INET) }
	case RoutingRules6:
		return func() error { return tryRoutingRule(unix.AF_INET6) }
	case Clsact:
		return tryClsact
	case BPFClassifier:
		return tryClassifier
	case EBPF:
		return tryEBPF
	case TCX:
		return tryTCX
	}
	return netfilterProbe(r)
}

// findDatapath looks for Open vSwitch without loading it, so that a host which only runs the check gets no
// datapath module. It lists all generic netlink families, since asking for one by name would load the module.
func findDatapath() error {
	conn, err := genetlink.Dial(nil) // package vishvananda/netlink reads beyond the end of its header for this request
	if err != nil {
		return err
	}
	defer conn.Close()

	families, err := conn.ListFamilies()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(families, func(f genetlink.Family) bool { return f.Name == "ovs_datapath" }) {
		return errNotLoaded
	}
	return nil
}

// findBridgeNetfilter looks for br_netfilter without loading it, because the module subjects all
// bridges to the host's firewall.
func findBridgeNetfilter() error {
	_, err := os.Stat("/proc/sys/net/bridge/bridge-nf-call-iptables")
	if errors.Is(err, os.ErrNotExist) {
		return errNotLoaded
	}
	return err
}

func trySocket(family, kind, protocol int) error {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func tryXFRM() error {
	if err := trySocket(unix.AF_NETLINK, unix.SOCK_RAW, unix.NETLINK_XFRM); err != nil {
		return err
	}
	return CheckXFRMABI()
}

func tryESP(addr net.IP) error {
	if err := CheckXFRMABI(); err != nil {
		return err
	}

	const keyAndSalt, tagBits = 36, 128
	return vishvananda.XfrmStateAdd(&vishvananda.XfrmState{
		Src:   addr,
		Dst:   addr,
		Proto: vishvananda.XFRM_PROTO_ESP,
		Mode:  vishvananda.XFRM_MODE_TRANSPORT,
		Spi:   256,
		Aead:  &vishvananda.XfrmStateAlgo{Name: "rfc4106(gcm(aes))", Key: make([]byte, keyAndSalt), ICVLen: tagBits},
	})
}

func tryRoutingRule(family int) error {
	rule := vishvananda.NewRule()
	rule.Family = family
	rule.Table = 1
	return vishvananda.RuleAdd(rule)
}

func tryClsact() error {
	return vishvananda.QdiscAdd(&vishvananda.GenericQdisc{
		QdiscAttrs: vishvananda.QdiscAttrs{LinkIndex: loopback, Handle: vishvananda.MakeHandle(0xffff, 0), Parent: vishvananda.HANDLE_CLSACT},
		QdiscType:  "clsact",
	})
}

// tryClassifier adds a filter with a classic program to the qdisc of tryClsact. The request is raw
// because the library knows only eBPF filters.
func tryClassifier() error {
	const (
		attrKind, attrOptions = 1, 2 // TCA_KIND, TCA_OPTIONS
		attrLength, attrCode  = 4, 5 // TCA_BPF_OPS_LEN, TCA_BPF_OPS
		priority, protocol    = 1, 1 // neither may be zero
	)
	header := encode(struct{ Family, Index, Handle, Parent, Info uint32 }{ // struct tcmsg
		Index:  loopback,
		Parent: vishvananda.HANDLE_MIN_INGRESS,
		Info:   priority<<16 | protocol,
	})
	options := nlmsg.Attr(attrOptions,
		nlmsg.Attr(attrLength, encode(uint16(1))),
		nlmsg.Attr(attrCode, encode(unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K})))

	return request(unix.NETLINK_ROUTE, unix.RTM_NEWTFILTER, netlink.Create, header, nlmsg.Attr(attrKind, []byte("bpf\x00")), options)
}

// request sends a netlink request, and waits for the kernel's response.
func request(protocol int, kind netlink.HeaderType, flags netlink.HeaderFlags, parts ...[]byte) error {
	conn, err := netlink.Dial(protocol, nil)
	if err != nil {
		return err
	}
	defer conn.Close()

	_, err = nlmsg.Request(conn, kind, flags|netlink.Acknowledge, parts...)
	return err
}

// encode returns a value of fixed size in the kernel's byte order.
func encode(value any) []byte {
	data, _ := binary.Append(nil, binary.NativeEndian, value) // fails only for other values
	return data
}

// bpfAttr is the beginning of union bpf_attr. It includes all fields to which the kernel writes the
// result of a query. The system calls are raw so that importers of this package need no eBPF library.
type bpfAttr [32]uint32

func (a *bpfAttr) call(command uintptr) (fd int, err error) {
	result, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(a)), unsafe.Sizeof(*a))
	if errno != 0 {
		return -1, errno
	}
	return int(result), nil
}

func tryEBPF() error {
	const keySize, valueSize, entries = 4, 4, 1
	attr := bpfAttr{unix.BPF_MAP_TYPE_ARRAY, keySize, valueSize, entries}
	fd, err := attr.call(unix.BPF_MAP_CREATE)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func tryTCX() error {
	attr := bpfAttr{loopback, unix.BPF_TCX_INGRESS}
	_, err := attr.call(unix.BPF_PROG_QUERY)
	return err
}
