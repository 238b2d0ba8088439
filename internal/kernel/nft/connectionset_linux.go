package nft

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

const ctKeyID = 23 // NFT_CT_ID

// ConnectionID identifies the conntrack entry of a packet. It has the same bytes as the ID in a dump of the table.
var ConnectionID = Conntrack(ctKeyID, 4)

// ConnectionSet adds a dynamic set whose key is [ConnectionID], unless the table has it. Its elements survive
// [Table.Replace], except if the table has to be recreated.
//
// nft loads such a set only if it is declared with "typeof", which the library cannot encode. A new set therefore
// follows in a second transaction. So do the rules that use it, which lose nothing by that, because the set is empty.
func (b *Batch) ConnectionSet(name string) {
	_, added := b.contents.sets[name]
	_, kept := b.kept[name]
	b.contents.sets[name], b.contents.dynamic[name] = elements{}, true
	if !added && !kept {
		b.late.sets = append(b.late.sets, name)
		b.late.requests = append(b.late.requests, newConnectionSet(b.table, name))
	}
}

func newConnectionSet(table *nftables.Table, name string) netlink.Message {
	// The default for a dynamic set is 65,535 elements, which is less than a conntrack table holds.
	const size = 1 << 24
	// Some kernels free the elements that a rule has deleted only if the set supports timeouts.
	const flags = unix.NFT_SET_EVAL | unix.NFT_SET_TIMEOUT
	return newIntegerSet(table, name, ctKeyID, 4, number(unix.NFTA_SET_FLAGS, flags),
		nlmsg.Attr(unix.NLA_F_NESTED|unix.NFTA_SET_DESC, number(unix.NFTA_SET_DESC_SIZE, size)))
}

// HasConnectionSets reports whether the kernel supports [Batch.ConnectionSet] and [Forget], as Linux 5.4 does.
func HasConnectionSets() bool {
	const name = "trial"
	return !errors.Is(try([]netlink.Message{newConnectionSet(trialTable(), name)}, Forget(name, ConnectionID)), errors.ErrUnsupported)
}

// ConnectionIDs returns the elements of a [Batch.ConnectionSet], as the numbers in a dump of the conntrack table.
// The error wraps [os.ErrNotExist] if the set is missing.
func (t *Table) ConnectionIDs(name string) (ids []uint32, err error) {
	err = t.do(func(*nftables.Conn) error { // the library hides the cause of an error
		header := []byte{byte(t.id.Family), unix.NFNETLINK_V0, 0, 0}
		list, err := nlmsg.Request(t.conn.socket, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETSETELEM, netlink.Dump, header,
			text(unix.NFTA_SET_ELEM_LIST_TABLE, t.id.Name), text(unix.NFTA_SET_ELEM_LIST_SET, name))
		for _, m := range list {
			for _, element := range nlmsg.After(headerSize, m.Data).Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
				ids = append(ids, uint32(element.Get(unix.NFTA_SET_ELEM_KEY).Get(unix.NFTA_DATA_VALUE).Number()))
			}
		}
		return err
	})
	return ids, err
}

// ChangeConnectionIDs adds and removes elements of a [Batch.ConnectionSet]. It is not an error if a rule has removed
// an element first. The error wraps [os.ErrNotExist] if the set is missing.
func (t *Table) ChangeConnectionIDs(name string, add, remove []uint32) error {
	set := &nftables.Set{Table: t.id, Name: name}
	return t.do(func(c *nftables.Conn) error {
		// Each part is a transaction, because the socket's buffer is small in a user namespace.
		for part := range slices.Chunk(idElements(add), elementsPerMessage) {
			if err := errors.Join(c.SetAddElements(set, part), c.Flush()); err != nil {
				return err
			}
		}
		for part := range slices.Chunk(idElements(remove), elementsPerMessage) {
			// Deleting a missing element would fail the transaction, so the elements are added first.
			if err := errors.Join(c.SetAddElements(set, part), c.SetDeleteElements(set, part), c.Flush()); err != nil {
				return err
			}
		}
		return nil
	})
}

func idElements(ids []uint32) (list []nftables.SetElement) {
	for _, id := range ids {
		list = append(list, nftables.SetElement{Key: binary.BigEndian.AppendUint32(nil, id)})
	}
	return list
}
