package conntrack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// This file has the requests that avoid a dump. A dump locks every bucket of a hash table that all namespaces share,
// which takes about 10 ms with the usual 262,144 buckets, however few entries there are.

// DeleteByReply looks up TCP and UDP entries in the calling thread's namespace by their reply tuples, and deletes
// those for which unwanted returns true. It returns the tuples that have no entry in the default zone. The error wraps
// [errors.ErrUnsupported] if the kernel lacks nf_conntrack_netlink.
func DeleteByReply(replies []Tuple, unwanted func(*Entry) bool) (missing []Tuple, err error) {
	if len(replies) == 0 {
		return nil, nil
	}
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if errors.Is(err, unix.EPROTONOSUPPORT) { // the kernel has no netfilter sockets at all
		err = errors.ErrUnsupported
	}
	if err != nil {
		return nil, fmt.Errorf("look up conntrack entries: %w", err)
	}
	defer conn.Close()
	buf := make([]byte, pageSize)
	for _, t := range replies {
		query := request(messageGet, 0, slices.Concat(header(t.Source.Addr()), t.encode(attrReply)))
		err := read(conn, query, reuse(buf), func(found []Entry) (err error) {
			if len(found) > 0 && unwanted(&found[0]) {
				_, err = conn.Execute(request(messageDelete, netlink.Acknowledge, found[0].message))
			}
			return err
		})
		switch {
		case errors.Is(err, unix.ENOENT):
			missing = append(missing, t)
		case errors.Is(err, unix.EINVAL):
			return nil, fmt.Errorf("look up conntrack entries: %w", errors.ErrUnsupported)
		case err != nil:
			return nil, fmt.Errorf("look up conntrack entries: %w", err)
		}
	}
	return missing, nil
}

// flushAddr makes the kernel delete the entries that involve an IPv4 address, and reports whether that has worked. A flush
// skips empty buckets, and copies nothing. Kernels before 6.12 cannot filter it by address, and reject the incomplete tuple.
func flushAddr(addr netip.Addr) bool {
	if !addr.Is4() || Empty() {
		return false
	}
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return false
	}
	defer conn.Close()
	for _, f := range fields {
		if _, err := conn.Execute(request(messageDelete, netlink.Acknowledge, f.filter(addr))); err != nil {
			return false
		}
	}
	return true
}

// header returns a struct nfgenmsg for the family of an address.
func header(addr netip.Addr) []byte {
	if addr.Is4() {
		return []byte{unix.AF_INET, unix.NFNETLINK_V0, 0, 0}
	}
	return []byte{unix.AF_INET6, unix.NFNETLINK_V0, 0, 0}
}

// addrAttr encodes an address. end is ipv4Source or ipv4Destination, whatever the address's family.
func addrAttr(end uint16, addr netip.Addr) []byte {
	if addr.Is6() {
		end += ipv6Source - ipv4Source
	}
	return nlmsg.Attr(end, addr.AsSlice())
}

// encode returns a TCP or UDP tuple as an attribute.
func (t Tuple) encode(kind uint16) []byte {
	port := func(kind uint16, end netip.AddrPort) []byte {
		return nlmsg.Attr(kind, binary.BigEndian.AppendUint16(nil, end.Port()))
	}
	return nlmsg.Attr(netlink.Nested|kind,
		nlmsg.Attr(netlink.Nested|tupleIP, addrAttr(ipv4Source, t.Source.Addr()), addrAttr(ipv4Destination, t.Destination.Addr())),
		nlmsg.Attr(netlink.Nested|tupleProto, nlmsg.Attr(protoNumber, []byte{t.Protocol}), port(protoSourcePort, t.Source), port(protoDestinationPort, t.Destination)))
}
