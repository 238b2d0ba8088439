package device

import (
	"errors"
	"net/netip"

	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nlenc"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// Events tells a cache whether it is stale. A cache that calls Drain before each use never misses a
// completed change. Events is not safe for concurrent use.
type Events struct {
	*nlwatch.Watcher
	allNamespaces bool
}

// LinkEvents subscribes to changes of the network devices in this namespace, and of their addresses.
func LinkEvents() (*Events, error) {
	return subscribe(false, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
}

// ContainerAddressEvents subscribes to changes of IPv4 addresses in all namespaces to which a veth
// pair leads. It requires CAP_NET_BROADCAST.
func ContainerAddressEvents() (*Events, error) { return subscribe(true, unix.RTNLGRP_IPV4_IFADDR) }

func subscribe(allNamespaces bool, groups ...uint32) (*Events, error) {
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups, AllNamespaces: allNamespaces})
	if err != nil {
		return nil, err
	}
	return &Events{w, allNamespaces}, nil
}

// Drain discards the queued notifications and returns what they were about: device indexes for
// [LinkEvents], and namespace IDs for [ContainerAddressEvents]. If lost is true, anything may have
// changed.
func (e *Events) Drain() (changed map[int]bool, lost bool) {
	batch, changed := e.Watcher.Drain(), map[int]bool{}
	for _, m := range batch.Messages {
		if isBridgeFeatures(m) {
			continue
		}
		if !e.allNamespaces {
			changed[nlmsg.Index(m.Data)] = true
		} else if m.NetNSID >= 0 {
			changed[m.NetNSID] = true
		}
	}
	return changed, batch.Lost
}

// PeerAddresses returns the IPv4 addresses of the other end of each veth device, in the order of
// ports. It neither enters the namespaces nor needs a path to them. The error wraps
// [errors.ErrUnsupported] before Linux 4.20.
func PeerAddresses(ports []Link) ([][]netip.Prefix, error) {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Strict: true})
	if errors.Is(err, unix.ENOPROTOOPT) {
		err = errors.ErrUnsupported
	}
	if err != nil {
		return nil, failed(err, "listing the addresses of containers")
	}
	defer conn.Close()
	all := make([][]netip.Prefix, len(ports))
	for i, port := range ports {
		all[i], err = peerAddresses(conn, port)
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENODEV) { // the container has just exited
			return nil, failed(err, "listing the addresses of the container behind %s", port.Name)
		}
	}
	return all, nil
}

func peerAddresses(conn *netlink.Conn, port Link) (list []netip.Prefix, err error) {
	replies, err := nlmsg.Request(conn, unix.RTM_GETADDR, netlink.Dump,
		nlmsg.Header(unix.SizeofIfAddrmsg, unix.AF_INET, port.Peer), nlmsg.Attr(unix.IFA_TARGET_NETNSID, nlenc.Int32Bytes(int32(port.PeerNetNS))))
	for _, m := range replies {
		if addr, ok := netip.AddrFromSlice(nlmsg.After(unix.SizeofIfAddrmsg, m.Data).Get(unix.IFA_LOCAL)); ok {
			list = append(list, netip.PrefixFrom(addr, int(m.Data[1])))
		}
	}
	return list, err
}
