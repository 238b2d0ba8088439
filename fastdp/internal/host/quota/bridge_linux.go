package quota

import (
	"encoding/binary"
	"errors"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Attribute types and sizes from linux/if_bridge.h.
const (
	attrDatabase = 1 // MDBA_MDB
	attrSetEntry = 1 // MDBA_SET_ENTRY

	sizeofPortMsg = 8  // struct br_port_msg
	sizeofEntry   = 28 // struct br_mdb_entry
)

// bridge sends rtnetlink requests about the multicast database of a bridge.
type bridge struct {
	*netlink.Conn
	index int
}

func openBridge(index int) (bridge, error) {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	return bridge{conn, index}, err
}

// snooping returns whether the bridge snoops, and the number of groups at which it stops.
func (b bridge) snooping() (on bool, capacity int, err error) {
	msgs, err := nlmsg.Request(b.Conn, unix.RTM_GETLINK, 0, nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, b.index))
	if err != nil || len(msgs) == 0 {
		return false, 0, err
	}
	options := nlmsg.After(unix.SizeofIfInfomsg, msgs[0].Data).Get(unix.IFLA_LINKINFO).Get(unix.IFLA_INFO_DATA)
	return options.Get(unix.IFLA_BR_MCAST_SNOOPING).Number() != 0, options.Get(unix.IFLA_BR_MCAST_HASH_MAX).Int(), nil
}

func (b bridge) startSnooping() error { return b.setOption(unix.IFLA_BR_MCAST_SNOOPING, []byte{1}) }

func (b bridge) setCapacity(groups int) error {
	return b.setOption(unix.IFLA_BR_MCAST_HASH_MAX, binary.NativeEndian.AppendUint32(nil, uint32(groups)))
}

func (b bridge) setOption(option uint16, value []byte) error {
	data := nlmsg.Attr(netlink.Nested|unix.IFLA_INFO_DATA, nlmsg.Attr(option, value))
	info := nlmsg.Attr(netlink.Nested|unix.IFLA_LINKINFO, nlmsg.Attr(unix.IFLA_INFO_KIND, []byte("bridge")), data)
	_, err := nlmsg.Request(b.Conn, unix.RTM_NEWLINK, netlink.Acknowledge, nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, b.index), info)
	return err
}

// A membership is a struct br_mdb_entry, which names a port and a group.
type membership [sizeofEntry]byte

func (m membership) port() int { return nlmsg.Value(m[:]).Int() }

// members holds the memberships of one group. A group takes one slot of the table, however many members it has.
type members []membership

// groups returns the members of each group.
func (b bridge) groups() (list []members, err error) {
	msgs, err := nlmsg.Request(b.Conn, unix.RTM_GETMDB, netlink.Dump, nlmsg.Header(sizeofPortMsg, unix.AF_BRIDGE, 0))
	indexes := map[string]int{} // in list; a dump may split a group over two messages
	for _, m := range msgs {
		if nlmsg.Index(m.Data) != b.index {
			continue
		}
		for _, entries := range nlmsg.After(sizeofPortMsg, m.Data).Get(attrDatabase).All() {
			for _, entry := range entries.All() {
				const groupAt = 6 // the VLAN and the address follow the port, the state and the flags
				if len(entry) < sizeofEntry {
					continue
				}
				group := string(entry[groupAt:sizeofEntry])
				i, seen := indexes[group]
				if !seen {
					i = len(list)
					indexes[group] = i
					list = append(list, nil)
				}
				list[i] = append(list[i], membership(entry))
			}
		}
	}
	return list, err
}

// remove deletes a membership. It succeeds if the kernel refuses because the membership or its port is gone, or because
// snooping is off again. The kernel does not tell these cases apart, and the next check deals with what remains.
func (b bridge) remove(m membership) error {
	header := nlmsg.Header(sizeofPortMsg, unix.AF_BRIDGE, b.index)
	_, err := nlmsg.Request(b.Conn, unix.RTM_DELMDB, netlink.Acknowledge, header, nlmsg.Attr(attrSetEntry, m[:]))
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
