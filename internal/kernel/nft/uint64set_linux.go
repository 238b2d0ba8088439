package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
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
	b.commitPiece()
	if b.socket != nil && b.err == nil {
		b.err = b.send(s)
	}
}

func (b *Batch) send(s Uint64Set) error {
	const nftaSetExpr = 17
	var attrs []byte
	if s.Counter {
		attrs = nlmsg.Attr(unix.NLA_F_NESTED|nftaSetExpr, text(unix.NFTA_EXPR_NAME, "counter"))
	}
	return transact(b.socket, newIntegerSet(b.table, s.Name, unix.NFT_CT_BYTES, 8, attrs))
}

// newIntegerSet encodes the request that creates a set which nft lists with "typeof ct KEY". size is in bytes.
func newIntegerSet(table *nftables.Table, name string, key expr.CtKey, size uint32, attrs ...[]byte) netlink.Message {
	const ( // from the sources of nft and libnftnl
		typeInteger    = 4
		hostByteOrder  = 1
		exprConntrack  = 12
		noDirection    = ^uint32(0)
		udataKeyTypeof = 3
	)
	field := userdata.AppendUint32(userdata.AppendUint32(nil, 0, uint32(key)), 1, noDirection)
	declaration := userdata.AppendUint32(nil, userdata.NFTNL_UDATA_SET_KEYBYTEORDER, hostByteOrder)
	declaration = userdata.Append(declaration, udataKeyTypeof, userdata.Append(userdata.AppendUint32(nil, 0, exprConntrack), 1, field))
	return create(unix.NFT_MSG_NEWSET, table.Family,
		text(unix.NFTA_SET_TABLE, table.Name), text(unix.NFTA_SET_NAME, name),
		number(unix.NFTA_SET_ID, 1), number(unix.NFTA_SET_KEY_TYPE, typeInteger), number(unix.NFTA_SET_KEY_LEN, size),
		slices.Concat(attrs...), nlmsg.Attr(unix.NFTA_SET_USERDATA, declaration))
}
