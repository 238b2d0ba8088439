package bridged

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/mesh/overlay"
)

// Constants of the kernel that package unix lacks.
const (
	addrGenModeNone = 1
	vxlanDFSet      = 1
	txDroppedAt     = 28 // in struct rtnl_link_stats
	txErrorsAt      = 20

	tcContinue = 0xffffffff
	tcDrop     = 2
	tcStolen   = 4
)

const tunnelTTL = 64

var (
	// isolated keeps the bridge from forwarding between the tunnels and the switch's port. Otherwise
	// the switch would take a remote frame to a departed container for a local frame.
	isolated = u8(unix.IFLA_BRPORT_ISOLATED, 1)

	// sourcePorts is a struct ifla_vxlan_port_range.
	sourcePorts = binary.BigEndian.AppendUint32(nil, translate.FirstSourcePort<<16|translate.LastSourcePort)

	passMarked = []bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtMark}, bpf.JumpIf{Cond: bpf.JumpEqual, Val: Mark, SkipFalse: 1},
		bpf.RetConstant{Val: tcContinue}, bpf.RetConstant{Val: tcDrop},
	}
	// dropAll is the filter of a sender, which has to listen on a UDP port that nothing guards.
	dropAll = []bpf.Instruction{bpf.RetConstant{Val: tcDrop}}
)

// device is a network device.
type device struct {
	name, kind, alias  string
	index, master, mtu int
	lower              int // the index of a VXLAN device's lower device
	up                 bool
	mac                overlay.MAC
	local              netip.Addr  // of a sender
	udp                uint16      // of a receiver
	flags              nlmsg.Value // its settings as a bridge port
	drops              uint32      // tx_dropped plus tx_errors, which counts the dropped packets of an IPv6 tunnel
	outdated           bool        // a sender with other source ports, which cannot be changed
	filtered           bool        // its tc filters were set since the device was read
}

func parseDevice(m netlink.Message) device {
	a := nlmsg.After(unix.SizeofIfInfomsg, m.Data)
	info := a.Get(unix.IFLA_LINKINFO)
	d := device{
		name: a.Get(unix.IFLA_IFNAME).Text(), kind: info.Get(unix.IFLA_INFO_KIND).Text(), alias: a.Get(unix.IFLA_IFALIAS).Text(),
		index: nlmsg.Index(m.Data), master: a.Get(unix.IFLA_MASTER).Int(), mtu: a.Get(unix.IFLA_MTU).Int(),
		up: binary.NativeEndian.Uint32(m.Data[8:])&unix.IFF_UP != 0, flags: info.Get(unix.IFLA_INFO_SLAVE_DATA),
	}
	copy(d.mac[:], a.Get(unix.IFLA_ADDRESS))
	if stats := a.Get(unix.IFLA_STATS); len(stats) >= txDroppedAt+4 {
		d.drops = binary.NativeEndian.Uint32(stats[txDroppedAt:]) + binary.NativeEndian.Uint32(stats[txErrorsAt:])
	}
	vxlan := info.Get(unix.IFLA_INFO_DATA)
	d.lower = vxlan.Get(unix.IFLA_VXLAN_LINK).Int()
	if d.kind == "vxlan" && bytes.Equal(vxlan.Get(unix.IFLA_VXLAN_COLLECT_METADATA), []byte{1}) {
		d.udp = uint16(vxlan.Get(unix.IFLA_VXLAN_PORT).Number())
	} else if d.kind == "vxlan" {
		d.local, _ = netip.AddrFromSlice(slices.Concat(vxlan.Get(unix.IFLA_VXLAN_LOCAL), vxlan.Get(unix.IFLA_VXLAN_LOCAL6)))
		d.outdated = !bytes.Equal(vxlan.Get(unix.IFLA_VXLAN_PORT_RANGE), sourcePorts)
	}
	return d
}

// has reports whether the device is a bridge port with these settings.
func (d device) has(flags nlmsg.Value) bool {
	for kind, value := range flags.All() {
		if !bytes.Equal(d.flags.Get(kind), value) {
			return false
		}
	}
	return true
}

// aliasPrefix starts the aliases of a bridge's devices, in the format of package hostnet.
func aliasPrefix(bridge string) string { return "overweave " + bridge + " " }

func (c rtnl) device(name string) (device, error) {
	list, err := nlmsg.Request(c.Conn, unix.RTM_GETLINK, 0, ifinfo(0), text(unix.IFLA_IFNAME, name))
	if err != nil {
		return device{}, fmt.Errorf("device %s: %w", name, err)
	}
	return parseDevice(list[0]), nil
}

// tunnels returns the senders and receivers of a bridge by name.
func (c rtnl) tunnels(bridge string) (map[string]device, error) {
	list, err := nlmsg.Request(c.Conn, unix.RTM_GETLINK, netlink.Dump, ifinfo(0), nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "vxlan")))
	if err != nil {
		return nil, fmt.Errorf("list VXLAN devices: %w", err)
	}
	devices := map[string]device{}
	for _, m := range list {
		if d := parseDevice(m); d.kind == "vxlan" && strings.HasPrefix(d.alias, aliasPrefix(bridge)) {
			devices[d.name] = d
		}
	}
	return devices, nil
}

func (c rtnl) deleteDevice(d device) error {
	if err := c.change(unix.RTM_DELLINK, 0, ifinfo(d.index)); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete %s: %w", d.name, err)
	}
	return nil
}

func (c rtnl) setFlags(d device, flags []byte) error {
	return c.change(unix.RTM_SETLINK, 0, nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_BRIDGE, d.index), nest(unix.IFLA_PROTINFO, flags))
}

// resolves reports whether a device has the program of the resolver.
func (k *linux) resolves(d device) bool { return d.udp == 0 && !d.reflects() && k.resolver != nil }

// reflects reports whether a device is a reflector. In all other respects it counts as a sender.
func (d device) reflects() bool { return strings.HasPrefix(d.name, reflectorPrefix) }

// portFlags make a tunnel device carry only the frames for which it has static FDB entries. The resolver
// also needs the flooded frames.
func (k *linux) portFlags(d device) []byte {
	var flood byte
	if k.resolves(d) {
		flood = 1
	}
	isolation := isolated
	if d.reflects() {
		isolation = u8(unix.IFLA_BRPORT_ISOLATED, 0)
	}
	return slices.Concat(
		isolation, u8(unix.IFLA_BRPORT_LEARNING, 0), u8(unix.IFLA_BRPORT_UNICAST_FLOOD, 0), u8(unix.IFLA_BRPORT_MCAST_FLOOD, flood),
		u8(unix.IFLA_BRPORT_BCAST_FLOOD, flood), u8(unix.IFLA_BRPORT_MULTICAST_ROUTER, 0),
	)
}

// setFilters adds or replaces the filters of a device. They drop the frames that must not enter the
// bridge, and clear the marks of the frames that enter or leave a tunnel.
func (k *linux) setFilters(d device) error {
	admit, hook := passMarked, tchook.Ingress(d.index)
	if d.udp == 0 {
		admit, hook = dropAll, tchook.Egress(d.index)
	}
	unmark := k.unmark
	if k.resolves(d) {
		unmark = k.resolver.program
	}
	return tchook.SetTunnelFilters(k.rtnl.Conn, hook, admit, unmark)
}

// create creates the receiver for want.udp or the sender for want.local. The device is down.
func (k *linux) create(want device) (device, error) {
	data := [][]byte{u8(unix.IFLA_VXLAN_LEARNING, 0)}
	if want.udp != 0 {
		data = append(data, u8(unix.IFLA_VXLAN_COLLECT_METADATA, 1), be16(unix.IFLA_VXLAN_PORT, want.udp), u8(unix.IFLA_VXLAN_UDP_ZERO_CSUM6_RX, 1))
	} else {
		spare, err := sparePort(netdev.Devices{NetNS: k.cfg.NetNS}, want.local)
		if err != nil {
			return device{}, err
		}
		local := uint16(unix.IFLA_VXLAN_LOCAL)
		if want.local.Is6() {
			local = unix.IFLA_VXLAN_LOCAL6
		}
		data = append(data, nlmsg.Attr(local, want.local.AsSlice()), u32(unix.IFLA_VXLAN_ID, 0), be16(unix.IFLA_VXLAN_PORT, spare), u8(unix.IFLA_VXLAN_TTL, tunnelTTL),
			u8(unix.IFLA_VXLAN_DF, vxlanDFSet), u8(unix.IFLA_VXLAN_UDP_CSUM, 0), u8(unix.IFLA_VXLAN_UDP_ZERO_CSUM6_TX, 1),
			nlmsg.Attr(unix.IFLA_VXLAN_PORT_RANGE, sourcePorts))
	}
	var anchor device
	if k.cfg.Anchor != "" {
		// The lower device does not constrain routing here: FDB entries have their own.
		var err error
		if anchor, err = k.rtnl.device(k.cfg.Anchor); err != nil {
			return device{}, err
		}
		data = append(data, u32(unix.IFLA_VXLAN_LINK, anchor.index))
	}
	errCreate := k.rtnl.change(unix.RTM_NEWLINK, netlink.Create|netlink.Excl, ifinfo(0), text(unix.IFLA_IFNAME, want.name), u32(unix.IFLA_MTU, k.cfg.MTU),
		nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "vxlan"), nest(unix.IFLA_INFO_DATA, data...)))
	d, err := k.rtnl.device(want.name)
	if err != nil {
		return device{}, fmt.Errorf("create: %w", cmp.Or(errCreate, err))
	}
	if errCreate != nil && !d.unfinished(want, anchor) {
		return device{}, fmt.Errorf("create: %w", errCreate)
	}
	// Without an IPv6 address, the device sends no frames of its own. This fails if IPv6 is disabled.
	_ = k.rtnl.change(unix.RTM_SETLINK, 0, ifinfo(d.index),
		nest(unix.IFLA_AF_SPEC, nest(unix.AF_INET6, u8(unix.IFLA_INET6_ADDR_GEN_MODE, addrGenModeNone))))
	// A network manager may have brought the device up already. Taking it down removes the link-local
	// address that it got then.
	d.up = false
	return d, k.rtnl.change(unix.RTM_SETLINK, 0, linkState(d.index, 0), text(unix.IFLA_IFALIAS, aliasPrefix(k.cfg.Bridge)+d.name))
}

// unfinished reports whether an earlier attempt created the device. The kernel ignores an alias in the
// request, so a crash can leave a device without one. If such a device is up, only its anchor shows that
// it is ours and that a network manager has brought it up.
func (d device) unfinished(want, anchor device) bool {
	same := d.kind == "vxlan" && d.udp == want.udp && d.local == want.local
	return same && d.alias == "" && d.master == 0 && (!d.up || d.lower != 0 && d.lower == anchor.index)
}

// linkState returns the header of a request that brings a device up or down. up is unix.IFF_UP or 0.
func linkState(index int, up uint32) []byte {
	header := ifinfo(index)
	_, _ = binary.Encode(header[8:], binary.NativeEndian, []uint32{up, unix.IFF_UP})
	return header
}

// ready reports whether a tunnel device has its settings.
func (k *linux) ready(d device) bool {
	return d.up && d.master == k.bridge.index && d.mtu == k.cfg.MTU && d.has(k.portFlags(d))
}

// ensure creates a tunnel device or repairs it. A device is never an unfiltered port of the bridge.
func (k *linux) ensure(want device) (d device, err error) {
	d, exists := k.devices[want.name]
	if !exists {
		if d, err = k.create(want); err != nil {
			return d, err
		}
		k.devices[d.name] = d
	}
	if !d.filtered {
		if err := k.setFilters(d); err != nil {
			return d, err
		}
	}
	if !k.ready(d) {
		if d, err = k.configure(d); err != nil {
			return d, err
		}
	}
	d.filtered = true
	k.devices[d.name] = d
	return d, nil
}

// configure makes a device a port of the bridge and brings it up. It repeats no step, because each
// change wakes the Driver, even if the last step keeps failing.
func (k *linux) configure(d device) (_ device, err error) {
	if d.master != k.bridge.index || d.mtu != k.cfg.MTU {
		err = k.rtnl.change(unix.RTM_SETLINK, 0, ifinfo(d.index), u32(unix.IFLA_MASTER, k.bridge.index), u32(unix.IFLA_MTU, k.cfg.MTU))
		d.flags = nil
	}
	if err == nil && !d.has(k.portFlags(d)) {
		err = k.rtnl.setFlags(d, k.portFlags(d))
	}
	if err == nil {
		err = k.rtnl.change(unix.RTM_SETLINK, 0, linkState(d.index, unix.IFF_UP))
	}
	if err != nil {
		return d, err
	}
	if d, err = k.rtnl.device(d.name); err == nil && !d.has(k.portFlags(d)) {
		err = fmt.Errorf("%w: the bridge cannot isolate ports", errors.ErrUnsupported)
	}
	return d, err
}

// isolateUserPort isolates the switch's port if it is a port of the bridge.
func (k *linux) isolateUserPort() error {
	if k.user.master != k.bridge.index || k.user.has(isolated) {
		return nil
	}
	if err := k.rtnl.setFlags(k.user, isolated); err != nil {
		return fmt.Errorf("isolate %s: %w", k.user.name, err)
	}
	k.user.flags = isolated
	return nil
}
