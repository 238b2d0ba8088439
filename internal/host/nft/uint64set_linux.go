package nft

import (
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlmsg"
)

// A Uint64Set is a set whose key is 8 bytes of a packet at an offset for which nft has no name.
//
// nft treats such a field as an integer, and loads a lookup only if the set was declared with
// "typeof" and an integer expression of the same size. "typeof @th,128,64" would be natural, but nft
// 1.0.2 aborts when it lists that. "typeof ct bytes" is the widest integer that it can handle. The
// kernel ignores the declaration, so the set has nothing to do with conntrack.
//
// There is no such map. nft 0.9.8 crashes if a verdict map is declared with "typeof", cannot load a map
// with counters, and reverses the bytes of these keys when it loads any other map.
type Uint64Set struct {
	Name    string
	Counter bool // count the packets that match each element
}

// Uint64Set adds an empty set. The library cannot encode the declaration, so the set needs a
// transaction of its own, and the batch is then committed in pieces. Use it only in tables that do no
// harm while they are incomplete.
func (b *Batch) Uint64Set(s Uint64Set) {
	b.contents.sets[s.Name] = elements{}
	b.piecemeal = true
	if b.commitPiece(); b.socket != nil && b.err == nil {
		b.err = b.send(s)
	}
}

func (b *Batch) send(s Uint64Set) error {
	const ( // from the sources of nft, libnftnl and the kernel
		typeInteger    = 4
		hostByteOrder  = 1
		exprConntrack  = 12
		noDirection    = ^uint32(0)
		udataKeyTypeof = 3
		nftaSetExpr    = 17
	)
	ctBytes := userdata.AppendUint32(userdata.AppendUint32(nil, 0, unix.NFT_CT_BYTES), 1, noDirection)
	declaration := userdata.AppendUint32(nil, userdata.NFTNL_UDATA_SET_KEYBYTEORDER, hostByteOrder)
	declaration = userdata.Append(declaration, udataKeyTypeof, userdata.Append(userdata.AppendUint32(nil, 0, exprConntrack), 1, ctBytes))

	attrs := [][]byte{
		text(unix.NFTA_SET_TABLE, b.table.Name), text(unix.NFTA_SET_NAME, s.Name),
		number(unix.NFTA_SET_ID, 1), number(unix.NFTA_SET_KEY_TYPE, typeInteger), number(unix.NFTA_SET_KEY_LEN, 8),
	}
	if s.Counter {
		attrs = append(attrs, nlmsg.Attr(unix.NLA_F_NESTED|nftaSetExpr, text(unix.NFTA_EXPR_NAME, "counter")))
	}
	return transact(b.socket, create(unix.NFT_MSG_NEWSET, b.table.Family, append(attrs, nlmsg.Attr(unix.NFTA_SET_USERDATA, declaration))...))
}
