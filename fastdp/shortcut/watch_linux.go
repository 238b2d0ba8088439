package shortcut

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/mesh/overlay"
)

// watch subscribes to changes of the host, and handles them in the background until ctx is
// cancelled. If a subscription breaks, it cancels ctx, because the shortcut is then unsafe.
func (e *engine) watch(ctx context.Context, cancel context.CancelCauseFunc, wg *sync.WaitGroup) error {
	subscribe := func(protocol int, groups []uint32, handle func(nlwatch.Batch)) error {
		w, err := nlwatch.Open(nlwatch.Config{Protocol: protocol, Groups: groups})
		if err != nil {
			return err
		}
		wg.Go(func() {
			if err := w.Run(ctx, handle); err != nil {
				cancel(fmt.Errorf("watch the host: %w", err))
			}
		})
		return nil
	}
	if !e.cfg.UseIPStack {
		const policies = 4 // XFRMNLGRP_POLICY
		err := subscribe(unix.NETLINK_XFRM, []uint32{policies}, func(nlwatch.Batch) { e.invalidate(stale{routes: true}) })
		if err != nil && !errors.Is(err, unix.EPROTONOSUPPORT) { // a kernel without IPsec
			return err
		}
	}
	return errors.Join(
		subscribe(unix.NETLINK_NETFILTER, []uint32{unix.NFNLGRP_NFTABLES}, e.rulesChanged),
		subscribe(unix.NETLINK_ROUTE, e.routeGroups(), e.networkChanged))
}

// routeGroups returns the rtnetlink groups for networkChanged.
func (s *Shortcut) routeGroups() []uint32 {
	groups := []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_TC}
	if s.cfg.UseIPStack {
		return groups
	}
	return append(groups, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_NEXTHOP)
}

// rulesChanged ignores the frequent changes that cannot affect the check of the rules. That check holds for
// any contents of named sets. It skips the datapath's table, which has a chain for each peer, the
// access rules, the DNS server's table, and the tables with the stateless checks, of which only the list of guarded ports matters.
func (e *engine) rulesChanged(b nlwatch.Batch) {
	e.mu.Lock()
	bridge := e.state.Bridge
	e.mu.Unlock()
	rules, guarded := b.Lost, b.Lost
	for _, m := range b.Messages {
		c, ok := nft.ParseChange(m)
		element := c.Kind == unix.NFT_MSG_NEWSETELEM || c.Kind == unix.NFT_MSG_DELSETELEM
		switch {
		case !ok, strings.HasPrefix(c.Table, ruleset.TunnelTables), strings.HasPrefix(c.Table, ruleset.AccessTables):
		case strings.HasPrefix(c.Table, ruleset.DNSTables):
		case c.Family == unix.NFPROTO_BRIDGE && ruleset.IsCheckTable(c.Table, bridge):
			set := nlmsg.Value(c.Data).Get(unix.NFTA_SET_ELEM_LIST_SET).Text()
			inPorts := element && (set == nftchecks.SetPorts || set == nftchecks.SetRanged)
			guarded = guarded || inPorts || c.Kind == unix.NFT_MSG_DELTABLE || c.Kind == unix.NFT_MSG_DELSET
		case !element:
			rules = true
		}
	}
	if guarded {
		e.mu.Lock()
		e.changes.guarded = true
		e.poke()
		e.mu.Unlock()
	}
	if rules {
		e.invalidate(stale{rules: true})
	}
}

// maxChanges bounds the changes that wait for a pass. With more changes, everything is read again.
const maxChanges = 4096

// changes collects the subjects of notifications. The goroutine of Run decides later which of them matter,
// so that it cannot miss the change of a device that it is just reading for the first time.
type changes struct {
	devices map[int]bool
	macs    map[overlay.MAC]bool // in the FDB
	all     bool
	state   bool // Update was called
	guarded bool // the ports that nftables guards
}

func newChanges() changes { return changes{devices: map[int]bool{}, macs: map[overlay.MAC]bool{}} }

// networkChanged records rtnetlink notifications.
func (e *engine) networkChanged(b nlwatch.Batch) {
	e.mu.Lock()
	c, routes := &e.changes, false
	for _, m := range b.Messages {
		routes = c.add(m, e.devices.bridge.index) || routes
	}
	if b.Lost || len(c.devices)+len(c.macs) > maxChanges {
		c.all = true
		clear(c.devices)
		clear(c.macs)
	}
	if c.all || len(c.devices)+len(c.macs) > 0 {
		e.poke()
	}
	e.mu.Unlock()
	if routes {
		e.invalidate(stale{routes: true})
	}
}

// add records a notification. It reports whether the change may affect any route, and not only the
// routes through one device.
func (c *changes) add(m nlwatch.Message, bridge int) (routes bool) {
	index := nlmsg.Index(m.Data)
	switch m.Type {
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		if mac := nlmsg.After(unix.SizeofNdMsg, m.Data).Get(unix.NDA_LLADDR); len(mac) == len(overlay.MAC{}) && m.Data[0] == unix.AF_BRIDGE {
			c.macs[overlay.MAC(mac)] = true
		}
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		if nlmsg.IsBridgeFeatures(m.Data) {
			break
		}
		// A device that gets a carrier can take routes away from another device. The bridge's ports have no routes.
		c.devices[index] = true
		return hasFlags(m.Data, unix.IFF_UP|unix.IFF_LOWER_UP) && nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_MASTER).Int() != bridge
	case unix.RTM_NEWTFILTER, unix.RTM_DELTFILTER, unix.RTM_NEWQDISC, unix.RTM_DELQDISC, unix.RTM_NEWCHAIN, unix.RTM_DELCHAIN:
		const sharedBlock = -1 // TCM_IFINDEX_MAGIC_BLOCK: the filter applies to several devices
		c.devices[index], c.all = true, c.all || index == sharedBlock
	case unix.RTM_NEWNETCONF:
		// The kernel lists all settings when it creates a device, and only one setting when that changes.
		const sizeofNetconfMsg, forwarding, rpFilter = 4, 2, 3 // NETCONFA_*
		attrs := nlmsg.After(sizeofNetconfMsg, m.Data)
		return attrs.Get(forwarding) == nil || attrs.Get(rpFilter) == nil
	case unix.RTM_DELNETCONF: // the device is being deleted, which has its own notification
	default:
		return true
	}
	return false
}

// applyChanges removes the devices and FDB entries that have changed from e.known. It reports whether a
// pass has anything to do, which is not the case after an idle container was attached or detached.
func (e *engine) applyChanges() (due bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	c := e.changes
	e.changes = newChanges()
	if c.all {
		e.known, e.stale.routes = known{}, true
	}
	if c.guarded {
		due = e.known.guarded != nil
		e.known.guarded = nil
	}
	for index := range c.devices {
		if index == e.known.bridge.index {
			e.known.bridge, e.stale.routes = netDevice{}, true
		}
		_, used := e.known.ports[index]
		delete(e.known.ports, index)
		due, e.stale.routes = due || used, e.stale.routes || e.routeDevices[index]
	}
	for mac := range c.macs {
		_, used := e.known.fdb[mac]
		delete(e.known.fdb, mac)
		due = due || used
	}
	return due || c.state || e.stale.routes
}
