package conntrack

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// A field is one of the four addresses of an entry.
type field struct {
	tuple uint16 // attrOriginal or attrReply
	end   uint16 // ipv4Source or ipv4Destination, whatever the entry's family
}

var fields = [...]field{{attrOriginal, ipv4Source}, {attrOriginal, ipv4Destination}, {attrReply, ipv4Source}, {attrReply, ipv4Destination}}

func (f field) of(e *Entry) netip.Addr {
	t := &e.Original
	if f.tuple == attrReply {
		t = &e.Reply
	}
	if f.end == ipv4Source {
		return t.Source.Addr()
	}
	return t.Destination.Addr()
}

// filter returns the payload of a dump or a flush of the entries that have an address in this field. The address
// must be an IPv4 address. Many kernels invert the comparison of IPv6 addresses, and would select all other entries.
func (f field) filter(addr netip.Addr) []byte {
	const attrFilter = 25
	tuple := nlmsg.Attr(netlink.Nested|f.tuple, nlmsg.Attr(netlink.Nested|tupleIP, addrAttr(f.end, addr)))
	// CTA_FILTER_ORIG_FLAGS and CTA_FILTER_REPLY_FLAGS have the numbers of their tuples. The flags for the source
	// and the destination have the numbers of the IPv4 attributes.
	flags := nlmsg.Attr(f.tuple, binary.NativeEndian.AppendUint32(nil, uint32(f.end)))
	return slices.Concat(header(addr), tuple, nlmsg.Attr(netlink.Nested|attrFilter, flags))
}

// A query selects the entries that the kernel dumps. The zero query selects all entries.
type query struct {
	family uint8      // AF_*
	addr   netip.Addr // if valid, field must have this address
	field  field
}

func (q query) request() netlink.Message {
	if q.addr.IsValid() {
		return request(messageGet, netlink.Dump, q.field.filter(q.addr))
	}
	return request(messageGet, netlink.Dump, []byte{q.family, unix.NFNETLINK_V0, 0, 0})
}

func (q query) matches(e *Entry) bool {
	if q.addr.IsValid() {
		return q.field.of(e) == q.addr
	}
	return q.family == unix.AF_UNSPEC || e.Original.Source.Addr().Is4() == (q.family == unix.AF_INET)
}

// entriesPerQuery is the number of entries that take as long to copy and decode as the kernel takes to walk
// its hash table once more: about 10 ms, at a little more than 1 µs for each entry.
const entriesPerQuery = 8192

// queriesFor returns the cheapest queries that find the entries of some addresses in a table of the given size.
func queriesFor(addrs []netip.Addr, entries int) (queries []query) {
	addrs4 := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is6)
	has6 := len(addrs4) < len(addrs)
	if len(addrs4)*len(fields)*entriesPerQuery > entries {
		if has6 {
			return []query{{}}
		}
		return []query{{family: unix.AF_INET}}
	}
	for _, addr := range addrs4 {
		for _, f := range fields {
			queries = append(queries, query{addr: addr, field: f})
		}
	}
	if has6 {
		queries = append(queries, query{family: unix.AF_INET6})
	}
	return queries
}
