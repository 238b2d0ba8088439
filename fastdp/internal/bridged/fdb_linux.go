package bridged

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/mesh/overlay"
)

// ntfSticky keeps a bridge from moving an entry. The switch writes the broadcasts of a remote
// container to its own port, where the bridge would otherwise learn the address.
const ntfSticky = 0x40

// senderEntry identifies an entry in the FDB of a sender.
type senderEntry struct {
	index int
	mac   overlay.MAC
}

// steering is the device and the tunnel to which the FDBs direct the frames for an address.
type steering struct {
	index int
	Offload
}

func ndmsg(index int, state uint16, flags byte) []byte {
	b := nlmsg.Header(unix.SizeofNdMsg, unix.AF_BRIDGE, index)
	binary.NativeEndian.PutUint16(b[8:], state)
	b[10] = flags
	return b
}

// changeSender adds, replaces or deletes an entry of a sender.
func (c rtnl) changeSender(typ netlink.HeaderType, flags netlink.HeaderFlags, e senderEntry, o Offload) error {
	return c.change(typ, flags, ndmsg(e.index, unix.NUD_PERMANENT, unix.NTF_SELF), nlmsg.Attr(unix.NDA_LLADDR, e.mac[:]),
		nlmsg.Attr(unix.NDA_DST, o.Remote.AsSlice()), be16(unix.NDA_PORT, o.Port), u32(unix.NDA_VNI, int(o.VNI)))
}

// changeBridge adds, replaces or deletes a static entry of the bridge.
func (c rtnl) changeBridge(typ netlink.HeaderType, flags netlink.HeaderFlags, mac overlay.MAC, port int) error {
	return c.change(typ, flags, ndmsg(port, unix.NUD_NOARP, unix.NTF_MASTER|ntfSticky), nlmsg.Attr(unix.NDA_LLADDR, mac[:]))
}

// getEntry returns the entry for an address in the FDB of a port or of its bridge, depending on flags. The
// result is empty if there is no such entry, or if the request fails.
func (c rtnl) getEntry(port int, flags byte, mac overlay.MAC) []netlink.Message {
	list, _ := nlmsg.Request(c.Conn, unix.RTM_GETNEIGH, 0, ndmsg(port, 0, flags), nlmsg.Attr(unix.NDA_LLADDR, mac[:]))
	return list
}

// listFDB returns the entries of the bridge and all its ports. If withPorts is false, it lists only
// the tunnel devices, which is cheaper: the kernel walks the bridge's whole FDB once for each port.
func (k *linux) listFDB(withPorts bool) (list []netlink.Message, err error) {
	indexes := []int{0} // selects all ports
	if !withPorts {
		indexes = nil
		for _, d := range k.devices {
			indexes = append(indexes, d.index)
		}
	}
	for _, index := range indexes {
		part, err := nlmsg.Request(k.rtnl.Conn, unix.RTM_GETNEIGH, netlink.Dump,
			nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_BRIDGE, index), u32(unix.IFLA_MASTER, k.bridge.index))
		if err != nil {
			return nil, fmt.Errorf("list FDB of %s: %w", k.cfg.Bridge, err)
		}
		list = append(list, part...)
	}
	return list, nil
}

// readFDB reads the entries of the bridge and its senders, and compares them with what was written.
//
// The kernel dumps a large FDB in several messages, and may skip an entry if another entry is
// deleted between two messages. Entries that we wrote but that are missing from the dump are
// therefore looked up individually.
func (k *linux) readFDB(r *reading, withPorts bool) error {
	list, err := k.listFDB(withPorts)
	if err != nil {
		return err
	}
	sent, steered := k.sent, k.steered
	k.sent, k.steered = map[senderEntry]Offload{}, map[overlay.MAC]int{}
	r.local, r.reserved = map[overlay.MAC]int{k.bridge.mac: k.bridge.index}, map[overlay.MAC]bool{}
	k.addEntries(r, list)
	var skipped []netlink.Message
	for e := range sent {
		if _, listed := k.sent[e]; !listed {
			skipped = append(skipped, k.rtnl.getEntry(e.index, unix.NTF_SELF, e.mac)...)
		}
	}
	for mac, index := range steered {
		if _, listed := k.steered[mac]; !listed {
			skipped = append(skipped, k.rtnl.getEntry(index, unix.NTF_MASTER, mac)...)
		}
	}
	k.addEntries(r, skipped)
	if !withPorts {
		r.local, r.reserved = nil, nil
	}
	r.damaged = r.damaged || sent != nil && !(maps.Equal(sent, k.sent) && maps.Equal(steered, k.steered))
	r.remote, r.echoes = map[overlay.MAC]Offload{}, map[overlay.MAC]Offload{}
	for mac, index := range k.steered {
		switch o, ok := k.sent[senderEntry{index, mac}]; {
		case !ok:
		case echo.IsReserved(mac):
			r.echoes[mac] = o
		default:
			r.remote[mac] = o
		}
	}
	return nil
}

// addEntries records the entries of tunnels in k, and all other entries in r.
func (k *linux) addEntries(r *reading, list []netlink.Message) {
	tunnels := map[int]device{}
	for _, d := range k.devices {
		tunnels[d.index] = d
	}
	for _, m := range list {
		a, index, state := nlmsg.After(unix.SizeofNdMsg, m.Data), nlmsg.Index(m.Data), binary.NativeEndian.Uint16(m.Data[8:])
		if len(a.Get(unix.NDA_LLADDR)) != len(overlay.MAC{}) {
			continue
		}
		mac := overlay.MAC(a.Get(unix.NDA_LLADDR))
		remote, hasRemote := netip.AddrFromSlice(a.Get(unix.NDA_DST))
		switch d, tunnel := tunnels[index]; {
		case tunnel && hasRemote:
			k.sent[senderEntry{index, mac}] = Offload{Path: Path{Local: d.local, Remote: remote, Port: uint16(a.Get(unix.NDA_PORT).Number())}, VNI: translate.VNI(a.Get(unix.NDA_VNI).Int())}
		case a.Get(unix.NDA_MASTER).Int() != k.bridge.index: // an address of the port's own device
		case state == unix.NUD_PERMANENT:
			r.reserved[mac] = true
		case tunnel:
			k.steered[mac] = index
		case index != k.user.index:
			r.local[mac], r.reserved[mac] = index, state == unix.NUD_NOARP
		}
	}
}

// writeFDB makes the entries match want. The bridge steers frames to a sender only while
// that sender has an entry for them. It returns the first error.
func (k *linux) writeFDB(want map[overlay.MAC]steering) (first error) {
	succeeded := func(err error, mac overlay.MAC) bool {
		if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENODEV) { // the device's notification causes a repair
			return true
		}
		if err != nil && first == nil {
			first = fmt.Errorf("FDB entry %s: %w", mac, err)
		}
		return err == nil
	}
	for mac, to := range want {
		e, o := senderEntry{to.index, mac}, to.Offload
		o.Peer = 0
		if k.sent[e] != o {
			if !succeeded(k.rtnl.changeSender(unix.RTM_NEWNEIGH, netlink.Create|netlink.Replace, e, o), mac) {
				continue
			}
			k.sent[e] = o
		}
		if k.steered[mac] != e.index && succeeded(k.rtnl.changeBridge(unix.RTM_NEWNEIGH, netlink.Create|netlink.Replace, mac, e.index), mac) {
			k.steered[mac] = e.index
		}
	}
	for mac, index := range k.steered {
		if _, wanted := want[mac]; !wanted && succeeded(k.rtnl.changeBridge(unix.RTM_DELNEIGH, 0, mac, index), mac) {
			delete(k.steered, mac)
		}
	}
	for e, o := range k.sent {
		if k.steered[e.mac] != e.index && succeeded(k.rtnl.changeSender(unix.RTM_DELNEIGH, 0, e, o), e.mac) {
			delete(k.sent, e)
		}
	}
	return first
}

// sendFromHost adds an entry for the zero address, which is the default entry of a VXLAN device. No
// other frame uses it, because no flooded frame gets as far as a sender's FDB.
//
// A frame from the daemon still belongs to the daemon's socket after encapsulation, so a firewall
// that accepts packets by user or cgroup would pass it while it drops the frames of containers. The
// entry therefore has two destinations. The kernel gives the original frame to the first, which is
// unspecified and drops it, and sends the peer a clone, which belongs to no socket.
func (k *linux) sendFromHost(p Path, vni translate.VNI, f func(device string) error) error {
	return k.withDefaultEntry(p, vni, func(d device) error { return f(d.name) })
}

func (k *linux) sendProbe(p Path, vni translate.VNI, frame []byte) error {
	return k.withDefaultEntry(p, vni, func(d device) error { return k.sockets.inject(d.index, frame) })
}

func (k *linux) withDefaultEntry(p Path, vni translate.VNI, send func(sender device) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	d, err := k.ensure(device{name: senderName(k.cfg.Bridge, p.Local), local: p.Local}) // a link can send before the next write
	if err != nil {
		return err
	}
	e, peer := senderEntry{index: d.index}, Offload{Path: p, VNI: vni}
	nowhere := peer
	nowhere.Remote = netip.IPv4Unspecified()
	if p.Remote.Is6() {
		nowhere.Remote = netip.IPv6Unspecified()
	}
	err = k.rtnl.changeSender(unix.RTM_NEWNEIGH, netlink.Create|netlink.Excl, e, nowhere)
	if err == nil {
		err = k.rtnl.changeSender(unix.RTM_NEWNEIGH, netlink.Create|netlink.Append, e, peer)
	}
	if err == nil {
		err = send(d)
		k.drops++ // the frame to the unspecified destination
	}
	// Deleting the unspecified destination deletes the whole entry, even if a crash has left it.
	return errors.Join(err, k.rtnl.changeSender(unix.RTM_DELNEIGH, 0, e, nowhere))
}
