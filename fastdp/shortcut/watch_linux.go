package shortcut

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
)

// watch subscribes to changes of the host, and handles them in the background until ctx is
// cancelled. If a subscription breaks, it cancels ctx, because the shortcut is then unsafe.
func (e *engine) watch(ctx context.Context, cancel context.CancelCauseFunc, wg *sync.WaitGroup) error {
	subscribe := func(protocol int, groups []uint, lost stale, handle func([]syscall.NetlinkMessage)) error {
		socket, err := nl.Subscribe(protocol, groups...)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, socket.Close)
		wg.Go(func() {
			for ctx.Err() == nil {
				switch list, _, err := socket.Receive(); {
				case err == nil:
					handle(list)
				case errors.Is(err, unix.ENOBUFS):
					e.invalidate(lost)
				default:
					cancel(fmt.Errorf("watch the host: %w", err))
				}
			}
		})
		return nil
	}
	groups := []uint{unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_TC}
	if e.cfg.Encapsulate {
		groups = append(groups, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE)
	}
	return errors.Join(
		subscribe(unix.NETLINK_NETFILTER, []uint{unix.NFNLGRP_NFTABLES}, stale{rules: true}, e.rulesChanged),
		subscribe(unix.NETLINK_ROUTE, groups, stale{devices: true, fdb: true, routes: true}, e.networkChanged))
}

func (e *engine) rulesChanged(list []syscall.NetlinkMessage) {
	for _, m := range list {
		switch m.Header.Type & 0xff {
		case unix.NFT_MSG_NEWGEN, unix.NFT_MSG_NEWSETELEM, unix.NFT_MSG_DELSETELEM:
			// The check of the rules holds for any contents of sets, and the datapath changes its sets often.
		default:
			e.invalidate(stale{rules: true})
			return
		}
	}
}

func (e *engine) networkChanged(list []syscall.NetlinkMessage) {
	for _, m := range list {
		switch m.Header.Type {
		case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
			if n, err := netlink.NeighDeserialize(m.Data); err == nil && n.Family == unix.AF_BRIDGE {
				e.mu.Lock()
				if e.learn(n, m.Header.Type == unix.RTM_NEWNEIGH) {
					e.poke()
				}
				e.mu.Unlock()
			}
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE, unix.RTM_NEWRULE, unix.RTM_DELRULE:
			e.invalidate(stale{routes: true})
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
