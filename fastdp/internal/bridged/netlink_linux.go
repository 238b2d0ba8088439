package bridged

import (
	"encoding/binary"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// rtnl sends rtnetlink requests. Package vishvananda/netlink lacks the attributes for the
// don't-fragment bit, the port of an FDB entry, and classic BPF filters.
type rtnl struct{ *netlink.Conn }

func dial(netns int) (rtnl, error) {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{NetNS: netns})
	return rtnl{c}, err
}

// change sends a message and waits for its acknowledgement.
func (c rtnl) change(typ netlink.HeaderType, flags netlink.HeaderFlags, parts ...[]byte) error {
	_, err := nlmsg.Request(c.Conn, typ, flags|netlink.Acknowledge, parts...)
	return err
}

func u8(typ uint16, v byte) []byte { return nlmsg.Attr(typ, []byte{v}) }
func u32(typ uint16, v int) []byte {
	return nlmsg.Attr(typ, binary.NativeEndian.AppendUint32(nil, uint32(v)))
}
func be16(typ, v uint16) []byte              { return nlmsg.Attr(typ, binary.BigEndian.AppendUint16(nil, v)) }
func text(typ uint16, s string) []byte       { return nlmsg.Attr(typ, []byte(s), []byte{0}) }
func nest(typ uint16, list ...[]byte) []byte { return nlmsg.Attr(typ|unix.NLA_F_NESTED, list...) }

func ifinfo(index int) []byte { return nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, index) }
