package bridged

import (
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// field is a part of a packet, in bytes from the start of the UDP header.
type field struct{ offset, length uint32 }

// Constants of the nft program and the kernel.
const (
	nftInteger     = 4 // data type
	nftTypeBits    = 6 // of each data type in a concatenation
	nftBigEndian   = 2
	nftPayload     = 7 // kinds of expression
	nftConcat      = 13
	nftTransport   = 3 // base of a payload expression
	nftaSetExpr    = 17
	nftUdataTypeof = 3
)

// addRawSet creates a set whose key consists of raw fields of the packet.
//
// Administrators save their firewall with "nft list ruleset". The nft program cannot load that
// output again unless such a set records its key as a "typeof" expression, which package nftables
// does not support. The kernel ignores the expression.
func addRawSet(c *netlink.Conn, s *nftables.Set, key []field) error {
	expression := func(kind uint32, data []byte) []byte {
		return userdata.Append(userdata.AppendUint32(nil, 0, kind), 1, data)
	}
	var keyType, order uint32 = 0, nftBigEndian
	var typeof, parts []byte
	for i, f := range key {
		var payload []byte
		for typ, v := range []uint32{0, 0, nftTransport, 8 * f.offset, 8 * f.length} { // the first two would name a protocol's field
			payload = userdata.AppendUint32(payload, userdata.Type(typ), v)
		}
		keyType, typeof = keyType<<nftTypeBits|nftInteger, expression(nftPayload, payload)
		parts = userdata.Append(parts, userdata.Type(i), typeof)
	}
	if len(key) > 1 {
		order, typeof = 0, expression(nftConcat, parts)
	}
	be32 := func(typ uint16, v uint32) attr { return attr{Type: typ, Data: binary.BigEndian.AppendUint32(nil, v)} }
	list := []attr{
		text(unix.NFTA_SET_TABLE, s.Table.Name), text(unix.NFTA_SET_NAME, s.Name), be32(unix.NFTA_SET_ID, s.ID),
		be32(unix.NFTA_SET_KEY_TYPE, keyType), be32(unix.NFTA_SET_KEY_LEN, s.KeyType.Bytes),
		{Type: unix.NFTA_SET_USERDATA, Data: userdata.Append(userdata.AppendUint32(nil, userdata.NFTNL_UDATA_SET_KEYBYTEORDER, order), nftUdataTypeof, typeof)},
	}
	if s.Counter {
		list = append(list, nest(nftaSetExpr, text(unix.NFTA_EXPR_NAME, "counter")))
	}
	batch := []byte{unix.AF_UNSPEC, 0, 0, unix.NFNL_SUBSYS_NFTABLES}
	_, err := c.SendMessages([]netlink.Message{
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: netlink.Request}, Data: batch},
		{
			Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWSET, Flags: netlink.Request | netlink.Create | netlink.Acknowledge},
			Data:   append([]byte{byte(s.Table.Family), 0, 0, 0}, encode(list)...),
		},
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: netlink.Request}, Data: batch},
	})
	if err == nil {
		_, err = c.Receive()
	}
	return err
}
