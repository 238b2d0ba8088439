package device

import (
	"context"
	"errors"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlwatch"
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
	// Every new device gets a link-local IPv6 address, which needs no repair.
	matters := func(m nlwatch.Message) bool {
		const scopeAt = 3 // in struct ifaddrmsg
		isAddress := m.Type == unix.RTM_NEWADDR || m.Type == unix.RTM_DELADDR
		return !isAddress || len(m.Data) <= scopeAt || m.Data[0] != unix.AF_INET6 || m.Data[scopeAt] == unix.RT_SCOPE_UNIVERSE
	}
	groups := []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR}
	return failed(nlwatch.Notify(ctx, nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups}, matters, f), "watching network devices")
}
