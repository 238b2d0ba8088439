package device

import (
	"context"
	"errors"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// complete repeats a dump if it was interrupted by changes, up to a limit.
func complete[T any](dump func() (T, error)) (list T, err error) {
	for range 20 {
		if list, err = dump(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return list, err
}

// errDumpInterrupted makes [complete] repeat a dump.
var errDumpInterrupted = netlink.ErrDumpInterrupted

// Exists reports whether a network device with the name exists.
func Exists(name string) (bool, error) {
	_, err := linkByName(name)
	if errors.Is(err, ErrNoDevice) {
		return false, nil
	}
	return err == nil, failed(err, "device %s", name)
}

// Watch calls f once it has subscribed, after each change of the network devices and IP addresses in this
// namespace, and after notifications were lost. It returns nil when ctx is canceled.
func Watch(ctx context.Context, f func()) error {
	groups := []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR}
	matters := func(m nlwatch.Message) bool { return !isLinkLocal(m) && !isBridgeFeatures(m) }
	return failed(nlwatch.Notify(ctx, nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups}, matters, f), "watching network devices")
}

// isLinkLocal reports whether a notification is about an IPv6 link-local address, which every new device gets.
func isLinkLocal(m nlwatch.Message) bool {
	const scopeAt = 3 // in struct ifaddrmsg
	isAddress := m.Type == unix.RTM_NEWADDR || m.Type == unix.RTM_DELADDR
	return isAddress && len(m.Data) > scopeAt && m.Data[0] == unix.AF_INET6 && m.Data[scopeAt] != unix.RT_SCOPE_UNIVERSE
}

func isBridgeFeatures(m nlwatch.Message) bool {
	return m.Type == unix.RTM_NEWLINK && nlmsg.IsBridgeFeatures(m.Data)
}

// WatchSubnets is like [Watch] for the host's addresses, its default routes, its local ranges, its [LinkPrefixes], and
// the devices that can connect a bridge to another host. It ignores the ports of workloads.
func WatchSubnets(ctx context.Context, f func()) error {
	return failed(nlwatch.Notify(ctx, subnetEvents(), affectsSubnets, f), "watching addresses")
}

func subnetEvents() nlwatch.Config {
	return nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{
		unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
	}}
}

func affectsSubnets(m nlwatch.Message) bool {
	switch m.Type {
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		isDefault := len(m.Data) > routeLengthAt && m.Data[routeLengthAt] == 0

		// A route that has only a nexthop ID is not reported, because a routing daemon changes
		// such routes constantly.
		return isDefault || isLocalRange(m.Data) || !parseLinkRoute(m.Data, nil).isEmpty()
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		// A bridge reports its ports a second time, in the family AF_BRIDGE and without their kind.
		kind := nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_LINKINFO).Get(unix.IFLA_INFO_KIND).Text()
		if len(m.Data) == 0 || m.Data[0] != unix.AF_UNSPEC {
			return false
		}
		name := nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_IFNAME).Text()
		return LeadsToLAN(kind, name) || losesRoutes(m)
	}
	return !isLinkLocal(m)
}

// losesRoutes reports whether a link notification says that a device has gone down, and is not the
// port of a bridge. The kernel then removes the device's IPv4 routes without a notification.
func losesRoutes(m nlwatch.Message) bool {
	const flagsAt, changedAt = 8, 12 // in struct ifinfomsg
	const isNew = -1                 // all flags of a new device count as changed

	flags := nlmsg.After(flagsAt, m.Data).Int()
	changed := nlmsg.After(changedAt, m.Data).Int()
	wentDown := changed != isNew && changed&unix.IFF_UP != 0 && flags&unix.IFF_UP == 0

	return wentDown && nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_MASTER) == nil
}
