package device

import (
	"errors"
	"net"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// EnsureBridge creates a bridge or adopts an existing one, and sets it up. The error wraps [ErrWrongKind] if another kind of
// device has the name. If it fails, it removes a bridge that it has created.
func EnsureBridge(b Bridge) (done Changes, err error) {
	if err := CheckNames(b.Name); err != nil {
		return nil, err
	}
	bridge, err := linkOfType(b.Name, "bridge")
	if errors.Is(err, ErrNoDevice) {
		if bridge, err = createBridge(b); err == nil {
			done = Changes{created}
		}
	}
	if err != nil {
		return nil, failed(err, "bridge %s", b.Name)
	}
	changed, err := setUpBridge(bridge, b)
	if err == nil {
		return append(done, changed...), nil
	}
	if done.Created() {
		err = errors.Join(err, RemoveBridge(b.Name))
	}
	return nil, err
}

func createBridge(b Bridge) (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.Alias = b.Name, aliasOf(b.Owner, b.Name)
	if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
		return nil, err
	}
	skipDAD(b.Name)
	bridge, err := linkOfType(b.Name, "bridge")
	if err == nil {
		err = clearForwardDelay(bridge)
	}
	if err != nil || bridge.Attrs().MTU != b.MTU {
		return bridge, err
	}
	// The kernel keeps an MTU that was changed explicitly, and otherwise uses that of the smallest port.
	bridge.Attrs().MTU--
	return bridge, netlink.LinkSetMTU(bridge, b.MTU-1)
}

// clearForwardDelay turns off a timer of the spanning tree protocol. Even without that protocol, the timer
// expires 15 seconds after a port was added, and wakes every program that watches the devices.
func clearForwardDelay(bridge netlink.Link) error {
	header := nl.NewIfInfomsg(unix.AF_UNSPEC)
	header.Index = int32(bridge.Attrs().Index)
	info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
	info.AddRtAttr(unix.IFLA_INFO_KIND, []byte("bridge"))
	info.AddRtAttr(unix.IFLA_INFO_DATA, nil).AddRtAttr(unix.IFLA_BR_FORWARD_DELAY, nl.Uint32Attr(0))
	request := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_ACK)
	request.AddData(header)
	request.AddData(info)
	_, err := request.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

// setUpBridge configures a bridge. It sets the MAC address in a separate step, because old kernels otherwise do not add it to the
// forwarding table. An address that was set explicitly does not change with the ports.
func setUpBridge(bridge netlink.Link, b Bridge) (Changes, error) {
	done, err := Settings{Name: b.Name, MAC: b.MAC, MTU: b.MTU, Owner: b.Owner}.configure(describe(bridge), 0)
	if br, ok := bridge.(*netlink.Bridge); ok && err == nil && b.NoSnooping && br.MulticastSnooping != nil && *br.MulticastSnooping {
		attrs := netlink.NewLinkAttrs()
		attrs.Index, attrs.Name = br.Index, br.Name // with br's other attributes, the request would set them all again
		done, err = append(done, "multicast snooping off"), netlink.BridgeSetMcastSnoop(&netlink.Bridge{LinkAttrs: attrs}, false)
	}
	return append(done, hastenNeighbours(b.Name)...), err
}

// RemoveBridge removes a bridge, but not its ports. It is no error if the bridge does not exist.
func RemoveBridge(name string) error { return remove(name, "bridge") }

// EnsurePair creates a veth pair or adopts an existing one, connects its inner end to the bridge, and sets both ends up. It
// disables IPv6 on both ends.
//
// Without p.Offload, it disables the offloads of the inner end. The kernel then completes checksums and segments frames before
// they reach the outer end.
func EnsurePair(p Pair) (done Changes, err error) {
	if err := CheckNames(p.Inner, p.Outer); err != nil {
		return nil, err
	}
	bridge, err := linkOfType(p.Bridge, "bridge")
	if err != nil {
		return nil, failed(err, "bridge %s", p.Bridge)
	}
	if p.MTU == 0 {
		p.MTU = bridge.Attrs().MTU
	}
	inner, outer, done, err := findOrCreatePair(p)
	if err == nil {
		var changed Changes
		if changed, err = setUpPair(p, bridge, inner, outer); err == nil {
			return append(done, changed...), nil
		}
	}
	if done.Created() {
		err = errors.Join(err, RemovePair(p.Inner))
	}
	return nil, failed(err, "setting up the veth pair %s, %s", p.Inner, p.Outer)
}

// findOrCreatePair is like findPair, but creates the pair if it does not exist.
func findOrCreatePair(p Pair) (inner, outer netlink.Link, done Changes, err error) {
	if inner, outer, err = findPair(p); !errors.Is(err, ErrNoDevice) {
		return inner, outer, nil, err
	}
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.Alias = p.Inner, p.MTU, aliasOf(p.Owner, p.Inner)
	veth := netlink.NewVeth(attrs)
	veth.PeerName = p.Outer
	if err := netlink.LinkAdd(veth); err != nil {
		return nil, nil, nil, err
	}
	inner, outer, err = findPair(p)
	return inner, outer, Changes{created}, err
}

// findPair returns both ends. The error is ErrNoDevice if the inner end does not exist, and ErrWrongKind if they are not a pair.
func findPair(p Pair) (inner, outer netlink.Link, err error) {
	inner, err = linkOfType(p.Inner, "veth")
	if err != nil {
		return nil, nil, err
	}
	outer, err = linkOfType(p.Outer, "veth")
	if errors.Is(err, ErrNoDevice) || err == nil && !paired(inner, outer) {
		return nil, nil, failed(ErrWrongKind, "%s and %s are not the ends of one pair", p.Inner, p.Outer)
	}
	return inner, outer, err
}

// paired reports whether two veth devices are the ends of one pair.
func paired(a, b netlink.Link) bool {
	return a.Attrs().ParentIndex == b.Attrs().Index && b.Attrs().ParentIndex == a.Attrs().Index
}

func setUpPair(p Pair, bridge, inner, outer netlink.Link) (done Changes, err error) {
	if !p.Offload {
		if err := noChecksumOffload(p.Inner); err != nil {
			return nil, err
		}
	}
	done = stayOut(p.Outer)
	if outer.Attrs().RawFlags&unix.IFF_NOARP == 0 {
		if err := netlink.LinkSetARPOff(outer); err != nil {
			return nil, err
		}
	}
	free, err := Settings{Name: p.Outer, Free: !p.Offload, MTU: p.MTU, Owner: p.Owner}.configure(describe(outer), 0)
	if err != nil {
		return nil, err
	}
	port := Settings{Name: p.Inner, Bridge: p.Bridge, Uplink: true, MTU: p.MTU, Owner: p.Owner}
	joined, err := port.configure(describe(inner), bridge.Attrs().Index)
	return append(append(done, free...), joined...), err
}

// RemovePair removes a veth pair, given the name of one end, or the TAP device that [AttachTAP] created
// in place of a pair. It is no error if the device does not exist.
func RemovePair(name string) error {
	err := remove(name, "veth")
	if errors.Is(err, ErrWrongKind) && isOwnTAP(name) {
		return remove(name, "tuntap")
	}
	return err
}

// isOwnTAP reports whether we have created a TAP device for a guest, and so may delete it.
func isOwnTAP(name string) bool {
	link, err := linkByName(name)
	return err == nil && describe(link).Guest() != nil && takenMark(link) == ""
}

func isGuestTAP(name string) bool {
	l, _ := Lookup(name) // the zero Link has no guest
	return l.Guest() != nil
}

// linkByName returns the device with a name. The error wraps ErrNoDevice if there is none.
func linkByName(name string) (netlink.Link, error) {
	link, err := netlink.LinkByName(name)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil, ErrNoDevice
	}
	return link, err
}

// linkOfType returns the device with a name and a type. The error wraps ErrNoDevice if there is none, and ErrWrongKind if it has
// another type.
func linkOfType(name, kind string) (netlink.Link, error) {
	link, err := linkByName(name)
	if err == nil && link.Type() != kind {
		return nil, failed(ErrWrongKind, "%s is not a %s", name, kind)
	}
	return link, err
}

// remove removes the device with a name and a type, if it exists.
func remove(name, kind string) error {
	link, err := linkOfType(name, kind)
	if errors.Is(err, ErrNoDevice) {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if errors.Is(err, unix.ENODEV) { // it was removed at the same time, for instance with its namespace
		return nil
	}
	return failed(err, "removing %s", name)
}

// BridgeAddr returns the MAC address of a bridge, nil if there is no bridge of that name.
func BridgeAddr(name string) net.HardwareAddr {
	bridge, err := linkOfType(name, "bridge")
	if err != nil {
		return nil
	}
	return bridge.Attrs().HardwareAddr
}
