package conntrack

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// create adds the missing entries for established connections, and skips invalid tuples. If update
// is set, it also marks the existing entries as established.
func create(open []Tuple, update bool) error {
	flags := netlink.Create | netlink.Acknowledge
	if !update {
		flags |= netlink.Excl
	}
	const defaultTCP, defaultUDP = 432000, 120 // the sysctls are missing until conntrack is loaded
	seconds := map[uint8]int{
		unix.IPPROTO_TCP: cmp.Or(sysctl("nf_conntrack_tcp_timeout_established"), defaultTCP),
		unix.IPPROTO_UDP: cmp.Or(sysctl("nf_conntrack_udp_timeout_stream"), defaultUDP),
	}
	var requests []netlink.Message
	for _, t := range open {
		if t.movable() {
			requests = append(requests, request(messageNew, flags, established(t, seconds[t.Protocol])))
		}
	}
	return execute(0, requests)
}

// established returns the payload that creates an entry which has seen packets in both directions.
func established(t Tuple, seconds int) []byte {
	const attrTimeout, tcpEstablished = 7, 3
	const statusAssured, statusConfirmed = 1 << 2, 1 << 3
	reply := Tuple{Source: t.Destination, Destination: t.Source, Protocol: t.Protocol}
	payload := slices.Concat(header(t.Source.Addr()), t.encode(attrOriginal), reply.encode(attrReply),
		nlmsg.Attr(attrTimeout, binary.BigEndian.AppendUint32(nil, uint32(seconds))),
		nlmsg.Attr(attrStatus, binary.BigEndian.AppendUint32(nil, StatusSeenReply|statusAssured|statusConfirmed)))
	if t.Protocol == unix.IPPROTO_TCP {
		payload = append(payload, liberalTCP(nlmsg.Attr(tcpState, []byte{tcpEstablished}))...)
	}
	return payload
}
