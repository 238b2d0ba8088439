package shortcut

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/nlmsg"
	"github.com/overweave/overweave/internal/host/nlwatch"
	"github.com/overweave/overweave/internal/host/ruleset"
	"github.com/overweave/overweave/mesh/overlay"
)

// watch subscribes to changes of the host, and handles them in the background until ctx is
// cancelled. If a subscription breaks, it cancels ctx, because the shortcut is then unsafe.
func (e *engine) watch(ctx context.Context, cancel context.CancelCauseFunc, wg *sync.WaitGroup) error {
	subscribe := func(protocol int, groups []uint32, lost stale, handle func([]nlwatch.Message)) error {
		w, err := nlwatch.Open(nlwatch.Config{Protocol: protocol, Groups: groups})
		if err != nil {
			return err
		}
		wg.Go(func() {
			err := w.Run(ctx, func(b nlwatch.Batch) {
				if handle(b.Messages); b.Lost {
					e.invalidate(lost)
				}
			})
			if err != nil {
				cancel(fmt.Errorf("watch the host: %w", err))
			}
		})
		return nil
	}
	groups := []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_TC}
	if !e.cfg.UseIPStack {
		groups = append(groups, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_NEXTHOP)
		const policies = 4 // XFRMNLGRP_POLICY
		changed := stale{routes: true}
		err := subscribe(unix.NETLINK_XFRM, []uint32{policies}, changed, func([]nlwatch.Message) { e.invalidate(changed) })
		if err != nil && !errors.Is(err, unix.EPROTONOSUPPORT) { // a kernel without IPsec
			return err
		}
	}
	return errors.Join(
		subscribe(unix.NETLINK_NETFILTER, []uint32{unix.NFNLGRP_NFTABLES}, stale{rules: true}, e.rulesChanged),
		subscribe(unix.NETLINK_ROUTE, groups, stale{devices: true, filters: true, fdb: true, routes: true}, e.networkChanged))
}

// rulesChanged ignores two frequent kinds of change. The check of the rules holds for any contents of
// named sets. The datapath adds and deletes a chain for each peer, but the check skips its table.
func (e *engine) rulesChanged(list []nlwatch.Message) {
	for _, m := range list {
		c, ok := nft.ParseChange(m)
		if ok && c.Kind != unix.NFT_MSG_NEWSETELEM && c.Kind != unix.NFT_MSG_DELSETELEM && !strings.HasPrefix(c.Table, ruleset.TunnelTables) {
			e.invalidate(stale{rules: true})
			return
		}
	}
}

// maxRefiltered is the number of ports that a bridge can have.
const maxRefiltered = 1023

func (e *engine) networkChanged(list []nlwatch.Message) {
	for _, m := range list {
		switch m.Type {
		case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
			if n, err := netlink.NeighDeserialize(m.Data); err == nil && n.Family == unix.AF_BRIDGE {
				e.mu.Lock()
				if e.learn(n, m.Type == unix.RTM_NEWNEIGH) {
					e.poke()
				}
				e.mu.Unlock()
			}
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE, unix.RTM_NEWRULE, unix.RTM_DELRULE,
			unix.RTM_NEWNETCONF, unix.RTM_DELNETCONF, unix.RTM_NEWNEXTHOP, unix.RTM_DELNEXTHOP:
			e.invalidate(stale{routes: true})
		case unix.RTM_NEWTFILTER, unix.RTM_DELTFILTER, unix.RTM_NEWQDISC, unix.RTM_DELQDISC:
			e.mu.Lock()
			// While the shortcut is off, nothing empties this map, so it must not grow with every container.
			if e.refiltered[nlmsg.Index(m.Data)] = true; len(e.refiltered) > maxRefiltered {
				clear(e.refiltered)
				e.stale.filters = true
			}
			e.mu.Unlock()
			e.invalidate(stale{devices: true, routes: true})
		default:
			e.invalidate(stale{devices: true, routes: true})
		}
	}
}

// learn applies a change of the bridge's FDB, and reports whether that changed e.fdb. The caller
// holds mu.
func (e *engine) learn(n *netlink.Neigh, exists bool) bool {
	if n.MasterIndex == 0 || n.MasterIndex != e.devices.index || n.Vlan != 0 || len(n.HardwareAddr) != len(overlay.MAC{}) {
		return false
	}
	mac := overlay.MAC(n.HardwareAddr)
	old := e.fdb[mac]
	delete(e.fdb, mac)
	// Permanent entries are addresses of the host, and the datapath's entries for tunnels are static.
	if exists && n.State&(unix.NUD_PERMANENT|unix.NUD_NOARP) == 0 {
		e.fdb[mac] = n.LinkIndex
	}
	return e.fdb[mac] != old
}

// readFDB replaces e.fdb. It holds mu meanwhile, so that notifications are applied after the dump.
func (e *engine) readFDB() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	list, err := netlink.NeighList(0, unix.AF_BRIDGE)
	if err != nil {
		return err
	}
	clear(e.fdb)
	for i := range list {
		e.learn(&list[i], true)
	}
	return nil
}
