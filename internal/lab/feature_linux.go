package lab

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"unsafe"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/genetlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// lacking lists the errors with which kernels reject unsupported requests.
var lacking = []error{
	unix.ENOENT, unix.EOPNOTSUPP, unix.ENOTSUP, unix.EPROTONOSUPPORT, unix.EAFNOSUPPORT, unix.ENOSYS, unix.ENODEV, os.ErrNotExist,
}

func probe(f Feature) error {
	try, known := map[Feature]func() error{
		OpenVSwitch: tryOpenVSwitch, ESP: tryESP, Netem: tryNetem, Geneve: tryGeneve, ConntrackZones: tryConntrackZones, SMP: trySMP, NFTables: tryNFTables,
		BridgeNetfilter: tryBridgeNetfilter, NFLog: tryNFLog, IPv6Rules: tryIPv6Rules, GuestKernel: tryGuestKernel, EBPF: tryEBPF,
		TCX: tryTCX, NoIPv6: tryNoIPv6,
	}[f]
	if !known {
		return fmt.Errorf("lab: unknown kernel feature %q", f)
	}
	l, err := New()
	if err != nil {
		return err
	}
	defer l.Close()
	scratch, err := l.Host("scratch")
	if err != nil {
		return err
	}
	err = scratch.Do(try)
	for _, answer := range lacking {
		if errors.Is(err, answer) {
			return fmt.Errorf("%s: %w (%w)", f, ErrNoFeature, err)
		}
	}
	return err
}

func tryOpenVSwitch() error {
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.GetFamily("ovs_datapath")
	return err
}

func tryESP() error {
	return netlink.XfrmStateAdd(&netlink.XfrmState{
		Src:   net.IPv4(127, 0, 0, 1),
		Dst:   net.IPv4(127, 0, 0, 2),
		Proto: netlink.XFRM_PROTO_ESP,
		Mode:  netlink.XFRM_MODE_TRANSPORT,
		Spi:   1,
		Aead:  &netlink.XfrmStateAlgo{Name: "rfc4106(gcm(aes))", Key: make([]byte, 36), ICVLen: 128},
	})
}

func tryNetem() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	attrs := netlink.QdiscAttrs{LinkIndex: lo.Attrs().Index, Parent: netlink.HANDLE_ROOT}
	return netlink.QdiscReplace(netlink.NewNetem(attrs, netlink.NetemQdiscAttrs{Latency: 1, Limit: 1}))
}

func tryGeneve() error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "probe"
	return netlink.LinkAdd(&netlink.Geneve{LinkAttrs: attrs, ID: 1, Remote: net.IPv4(127, 0, 0, 1)})
}

// tryConntrackZones requests a conntrack entry with a zone but without a tuple. A kernel that
// supports zones gets far enough to reject the missing tuple with EINVAL.
func tryConntrackZones() error {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_ACK)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_INET, Version: nl.NFNETLINK_V0})
	r.AddData(nl.NewRtAttr(nl.CTA_ZONE, nl.BEUint16Attr(1)))
	if _, err := r.Execute(unix.NETLINK_NETFILTER, 0); !errors.Is(err, unix.EINVAL) {
		return err
	}
	return nil
}

func tryBridgeNetfilter() error {
	_, err := os.Stat("/proc/sys/net/bridge")
	return err
}

// tryEBPF asks for the ID of the first map, which needs privileges that a user namespace does not grant.
// Creating a map could fail before Linux 5.11, where the maps of running daemons use up the user's locked memory.
func tryEBPF() error {
	var request struct{ startID, nextID uint32 }
	_, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_MAP_GET_NEXT_ID, uintptr(unsafe.Pointer(&request)), unsafe.Sizeof(request))
	if errno != 0 && errno != unix.ENOENT {
		return unix.ENOSYS
	}
	return nil
}

// tryTCX lists the tcx programs of the loopback device.
func tryTCX() error {
	const loopback = 1
	request := [16]uint32{loopback, unix.BPF_TCX_INGRESS} // the kernel writes its response to later fields
	_, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_QUERY, uintptr(unsafe.Pointer(&request)), unsafe.Sizeof(request))
	if errno != 0 {
		return unix.ENOSYS
	}
	return tryEBPF()
}

func tryIPv6Rules() error {
	rule := netlink.NewRule()
	rule.Family, rule.Table = unix.AF_INET6, 1
	return netlink.RuleAdd(rule)
}

func tryNoIPv6() error {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if errors.Is(err, unix.EAFNOSUPPORT) {
		return nil
	}
	if err != nil {
		return err
	}

	_ = unix.Close(fd)
	return unix.ENOTSUP
}

func tryGuestKernel() error {
	if !InGuest() {
		return unix.ENODEV
	}
	return nil
}

func trySMP() error {
	if runtime.NumCPU() < 2 {
		return unix.ENODEV
	}
	return nil
}

// tryNFTables adds a rule chain, as firewalls do.
func tryNFTables() error { return tryRule(&expr.Verdict{Kind: expr.VerdictAccept}) }

func tryNFLog() error { return tryRule(&expr.Log{Key: 1 << unix.NFTA_LOG_GROUP, Group: 1}) }

// tryRule adds a firewall rule with one expression.
func tryRule(e expr.Any) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "probe"})
	chain := conn.AddChain(&nftables.Chain{
		Name: "probe", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
	})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{e}})
	return conn.Flush()
}
