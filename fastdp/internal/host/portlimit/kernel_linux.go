package portlimit

import (
	"encoding/binary"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// kernel sends rtnetlink requests.
type kernel struct{ conn *netlink.Conn }

// entry is a dynamic FDB entry.
type entry struct {
	port int
	msg  []byte // the ndmsg and its attributes
}

func ifinfo(family byte, index int) []byte { return nlmsg.Header(unix.SizeofIfInfomsg, family, index) }

// parseLearned returns the entry in a neighbour message if a bridge has learned it.
func parseLearned(data []byte) (entry, bool) {
	if len(data) < unix.SizeofNdMsg || data[0] != unix.AF_BRIDGE {
		return entry{}, false
	}
	static := binary.NativeEndian.Uint16(data[8:])&(unix.NUD_PERMANENT|unix.NUD_NOARP) != 0
	return entry{nlmsg.Index(data), data}, !static && nlmsg.After(unix.SizeofNdMsg, data).Get(unix.NDA_MASTER) != nil
}

// learned lists the dynamic entries of a port, or of all ports if port is 0.
func (k kernel) learned(port int) (entries []entry, err error) {
	msgs, err := nlmsg.Request(k.conn, unix.RTM_GETNEIGH, netlink.Dump, ifinfo(unix.AF_BRIDGE, port))
	seen := map[string]bool{} // a dump repeats entries if the FDB grows meanwhile
	for _, m := range msgs {
		if e, ok := parseLearned(m.Data); ok && (e.port == port || port == 0) && !seen[string(e.key())] {
			seen[string(e.key())] = true
			entries = append(entries, e)
		}
	}
	return entries, err
}

// key returns the attributes that identify the entry.
func (e entry) key() (b []byte) {
	for _, kind := range []uint16{unix.NDA_LLADDR, unix.NDA_VLAN} {
		if value := nlmsg.After(unix.SizeofNdMsg, e.msg).Get(kind); value != nil {
			b = append(b, nlmsg.Attr(kind, value)...)
		}
	}
	return b
}

func (k kernel) forget(e entry) error {
	_, err := nlmsg.Request(k.conn, unix.RTM_DELNEIGH, netlink.Acknowledge, e.msg[:unix.SizeofNdMsg], e.key())
	return err
}

// link returns the name of a device and the index of its bridge, which is 0 if it has no bridge.
func (k kernel) link(index int) (name string, master int, err error) {
	msgs, err := nlmsg.Request(k.conn, unix.RTM_GETLINK, 0, ifinfo(unix.AF_UNSPEC, index))
	if err != nil || len(msgs) == 0 {
		return "", 0, err
	}
	attrs := nlmsg.After(unix.SizeofIfInfomsg, msgs[0].Data)
	return attrs.Get(unix.IFLA_IFNAME).Text(), attrs.Get(unix.IFLA_MASTER).Int(), nil
}

// lockedPorts lists the locked ports of all bridges.
func (k kernel) lockedPorts() (ports []int, err error) {
	msgs, err := nlmsg.Request(k.conn, unix.RTM_GETLINK, netlink.Dump, ifinfo(unix.AF_BRIDGE, 0))
	for _, m := range msgs {
		if nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_PROTINFO).Get(unix.IFLA_BRPORT_LOCKED).Number() == 1 {
			ports = append(ports, nlmsg.Index(m.Data))
		}
	}
	return ports, err
}

// setFlag sets a boolean attribute of a bridge port.
func (k kernel) setFlag(port int, flag uint16, on bool) error {
	value := uint8(0)
	if on {
		value = 1
	}
	info := nlmsg.Attr(netlink.Nested|unix.IFLA_PROTINFO, nlmsg.Attr(flag, []byte{value}))
	_, err := nlmsg.Request(k.conn, unix.RTM_SETLINK, netlink.Acknowledge, ifinfo(unix.AF_BRIDGE, port), info)
	return err
}
