package nft

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// raw is an encoded expression that the library does not have. The library's interface is sealed, so
// a rule with such an expression cannot join the library's transaction. See [Batch.Rule].
type raw struct {
	expr.Any // always nil
	encoded  []byte
}

func newRaw(name string, attrs ...[]byte) raw {
	return raw{encoded: append(text(unix.NFTA_EXPR_NAME, name), nlmsg.Attr(unix.NLA_F_NESTED|unix.NFTA_EXPR_DATA, attrs...)...)}
}

func marshal(family nftables.TableFamily, e expr.Any) ([]byte, error) {
	if r, ok := e.(raw); ok {
		return r.encoded, nil
	}
	return expr.Marshal(byte(family), e)
}

// A secondTransaction holds the sets and rules of a Batch that the library cannot encode, and the rules that depend on them.
type secondTransaction struct {
	requests     []netlink.Message
	chains, sets []string
}

// needs reports whether a rule must be part of the second transaction.
func (t *secondTransaction) needs(r *nftables.Rule) bool {
	return slices.Contains(t.chains, r.Chain.Name) || slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		switch e := e.(type) {
		case raw:
			return true
		case *expr.Lookup:
			return slices.Contains(t.sets, e.SetName)
		case *expr.Dynset:
			return slices.Contains(t.sets, e.SetName)
		}
		return false
	})
}

func (t *secondTransaction) addRule(r *nftables.Rule) error {
	request, err := newRule(r)
	t.requests = append(t.requests, request)
	if !slices.Contains(t.chains, r.Chain.Name) {
		t.chains = append(t.chains, r.Chain.Name)
	}
	return err
}

// SetOriginalZone puts the original direction of the packet's connection into a conntrack zone. Replies
// need no such rule. It must run before conntrack, and needs CONFIG_NF_CONNTRACK_ZONES.
func SetOriginalZone(zone uint16) Expr {
	set := newRaw("ct", number(unix.NFTA_CT_SREG, register), number(unix.NFTA_CT_KEY, unix.NFT_CT_ZONE), nlmsg.Attr(unix.NFTA_CT_DIRECTION, []byte{0}))
	return append(Value(binary.NativeEndian.AppendUint16(nil, zone)...).load(register), set)
}

// InboundReqID is the request ID of an IPsec association that has decrypted the packet, in host byte
// order. Layer 0 is the outermost association. The rule ends if there is no such association.
func InboundReqID(layer uint32) Field { return reqID(0, layer) }

// OutboundReqID is like [InboundReqID] for the first association that will encrypt the packet.
func OutboundReqID() Field { return reqID(1, 0) }

func reqID(direction byte, layer uint32) Field {
	const attrRegister, attrKey, attrDirection, attrLayer = 1, 2, 3, 4 // enum nft_xfrm_attributes
	const keyReqID = 5                                                 // NFT_XFRM_KEY_REQID
	return Field{4, func(r uint32) Expr {
		return Expr{newRaw("xfrm",
			number(attrRegister, r),
			number(attrKey, keyReqID),
			nlmsg.Attr(attrDirection, []byte{direction}),
			number(attrLayer, layer),
		)}
	}}
}

// newRule encodes the request that appends a rule to its chain.
func newRule(r *nftables.Rule) (netlink.Message, error) {
	var list []byte
	for _, e := range r.Exprs {
		encoded, err := marshal(r.Table.Family, e)
		if err != nil {
			return netlink.Message{}, err
		}
		list = append(list, nlmsg.Attr(unix.NLA_F_NESTED|unix.NFTA_LIST_ELEM, encoded)...)
	}
	m := create(unix.NFT_MSG_NEWRULE, r.Table.Family, text(unix.NFTA_RULE_TABLE, r.Table.Name), text(unix.NFTA_RULE_CHAIN, r.Chain.Name),
		nlmsg.Attr(unix.NLA_F_NESTED|unix.NFTA_RULE_EXPRESSIONS, list), nlmsg.Attr(unix.NFTA_RULE_USERDATA, r.UserData))
	m.Header.Flags |= netlink.Append
	return m, nil
}

// Try reports whether the kernel would accept a rule in a table of the inet family, and changes nothing.
// The error wraps [os.ErrNotExist] or [errors.ErrUnsupported] if the kernel lacks an expression.
func Try(parts ...Expr) error { return try(nil, slices.Concat(parts...)) }

// trialTable returns the table in which try adds its rule.
func trialTable() *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyINet, Name: "overweave/trial"}
}

// try is like Try for a rule that needs sets.
func try(sets []netlink.Message, exprs Expr) error {
	table := trialTable()
	rule, err := newRule(&nftables.Rule{Table: table, Chain: &nftables.Chain{Name: table.Name}, Exprs: exprs})
	if err != nil {
		return err
	}
	var c conn
	defer c.close()
	return c.do(func(*nftables.Conn) error { // the kernel discards a batch that has no end
		start := []netlink.Message{
			delimiter(unix.NFNL_MSG_BATCH_BEGIN),
			create(unix.NFT_MSG_NEWTABLE, table.Family, text(unix.NFTA_TABLE_NAME, table.Name)),
			create(unix.NFT_MSG_NEWCHAIN, table.Family, text(unix.NFTA_CHAIN_TABLE, table.Name), text(unix.NFTA_CHAIN_NAME, table.Name)),
		}
		return exchange(c.socket, append(slices.Concat(start, sets), rule)...)
	})
}

// transact commits requests that the library cannot encode, in a transaction of their own.
func transact(socket *netlink.Conn, requests ...netlink.Message) error {
	batch := append([]netlink.Message{delimiter(unix.NFNL_MSG_BATCH_BEGIN)}, requests...)
	return exchange(socket, append(batch, delimiter(unix.NFNL_MSG_BATCH_END))...)
}

// exchange sends a batch, and reads its acknowledgements up to the first error.
func exchange(socket *netlink.Conn, batch ...netlink.Message) error {
	_, err := socket.SendMessages(batch)
	for _, m := range batch {
		if err == nil && m.Header.Flags&netlink.Acknowledge != 0 {
			_, err = socket.Receive()
		}
	}
	return err
}

// delimiter returns the message that begins or ends a batch.
func delimiter(kind netlink.HeaderType) netlink.Message {
	return netlink.Message{
		Header: netlink.Header{Type: kind, Flags: netlink.Request},
		Data:   []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
	}
}

// create returns the request that creates an object.
func create(kind netlink.HeaderType, family nftables.TableFamily, attrs ...[]byte) netlink.Message {
	return netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: netlink.Request | netlink.Create | netlink.Acknowledge},
		Data:   append([]byte{byte(family), unix.NFNETLINK_V0, 0, 0}, slices.Concat(attrs...)...),
	}
}
