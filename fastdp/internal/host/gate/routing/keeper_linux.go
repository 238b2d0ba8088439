package routing

import (
	"context"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// errUnavailable is wrapped by the errors that a retry cannot fix.
var errUnavailable = errors.New("named networks are isolated only by nftables rules")

// A Keeper applies the routing rules of one bridge. It remembers what the kernel has, so Set makes no request
// unless its argument is new or Watch has seen a change. It is safe for concurrent use.
type Keeper struct {
	bridge string

	mu      sync.Mutex
	last    Interfaces
	current bool  // the last call of Set has finished, and the kernel has reported no change since
	gap     error // wraps errUnavailable, or is nil
}

// NewKeeper returns a Keeper without touching the kernel.
func NewKeeper(bridge string) *Keeper { return &Keeper{bridge: bridge} }

// Set makes the rules match r, and reports whether it had to undo a change by another program. If the host cannot
// have the rules, Set succeeds, and Gap says why.
func (k *Keeper) Set(r Interfaces) (repaired bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	same := slices.Equal(k.last.Names, r.Names) && slices.Equal(k.last.Named, r.Named) && slices.Equal(k.last.Default, r.Default)
	if k.current && same {
		return false, nil
	}
	changed, err := setRouting(k.bridge, r)
	k.gap = nil
	if errors.Is(err, errUnavailable) {
		k.gap, err = err, nil
	}
	k.last, k.current = r, err == nil
	return changed && same && len(r.Names) > 0, err
}

// Gap says why the rules are missing or may be bypassed, or returns nil.
func (k *Keeper) Gap() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.gap
}

// Watch calls changed whenever Set may have work to do. It returns when ctx is canceled.
func (k *Keeper) Watch(ctx context.Context, changed func()) error {
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
	}})
	handle := func(b nlwatch.Batch) {
		k.mu.Lock()
		outdated := b.Lost || slices.ContainsFunc(b.Messages, k.concerns)
		k.current = k.current && !outdated
		k.mu.Unlock()
		if outdated {
			changed()
		}
	}
	handle(nlwatch.Batch{Lost: true}) // without notifications, the caller's periodic calls verify everything
	if err != nil {
		return err
	}
	return w.Run(ctx, handle)
}

func (k *Keeper) concerns(m nlwatch.Message) bool {
	switch m.Type {
	case unix.RTM_NEWRULE, unix.RTM_DELRULE: // the rules of other programs determine our priority
		return len(k.last.Names) > 0
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		fromDefault, fromNamed := tablesOf(k.bridge)
		table := nlmsg.After(unix.SizeofRtMsg, m.Data).Get(unix.RTA_TABLE).Int()
		return table == fromDefault || table == fromNamed
	}
	return false
}

// Remove removes the routing rules of a bridge.
func Remove(bridge string) error {
	_, err := NewKeeper(bridge).Set(Interfaces{})
	return err
}
