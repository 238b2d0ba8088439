package portlimit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// recheckInterval is how often full ports are counted again.
const recheckInterval = 5 * time.Second

type limiter struct {
	Config
	kernel kernel
	// counts estimates the learned addresses of each port from notifications, which the kernel drops
	// during a flood. The estimate only decides when to list the port's entries.
	counts map[int]int
	full   map[int]*fullPort
}

type fullPort struct {
	name       string
	reported   bool
	noLearning bool
}

// Run enforces the limit until ctx is canceled, and then unlocks all ports. It takes over ports that
// are already locked, because a previous run may have crashed.
func Run(ctx context.Context, c Config) (err error) {
	events, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_NEIGH}})
	if err != nil {
		return fmt.Errorf("watch FDB of %s: %w", c.Bridge, err)
	}
	defer events.Close()
	requests, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return fmt.Errorf("watch FDB of %s: %w", c.Bridge, err)
	}
	defer requests.Close()

	l := &limiter{Config: c, kernel: kernel{requests}, counts: map[int]int{}, full: map[int]*fullPort{}}
	defer func() {
		for port := range l.full {
			l.report(port, l.release(port))
		}
	}()
	l.report(0, l.adopt())
	if err := l.watch(ctx, events); ctx.Err() == nil {
		return fmt.Errorf("watch FDB of %s: %w", c.Bridge, err)
	}
	return nil
}

func (l *limiter) adopt() error {
	ports, err := l.kernel.lockedPorts()
	for _, port := range ports {
		if p, err := l.identify(port); err == nil && p != nil {
			l.full[port] = p
		}
	}
	return err
}

// watch handles notifications until ctx is canceled or the socket fails.
func (l *limiter) watch(ctx context.Context, events *nlwatch.Watcher) (err error) {
	for err == nil && ctx.Err() == nil {
		for port := range l.full {
			l.report(port, l.enforce(port))
		}
		err = l.follow(ctx, events)
	}
	return err
}

// follow counts the entries that the bridge learns during one recheckInterval.
func (l *limiter) follow(ctx context.Context, events *nlwatch.Watcher) error {
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	for ctx.Err() == nil {
		batch, err := events.Receive(ctx)
		if err != nil && ctx.Err() == nil {
			return err
		}
		for _, m := range batch.Messages {
			if e, ok := parseLearned(m.Data); ok {
				l.count(e.port, m.Type == unix.RTM_NEWNEIGH)
			}
		}
		if batch.Lost {
			l.report(0, l.recount())
		}
	}
	return nil
}

// recount replaces the counts with a reading of the FDB.
func (l *limiter) recount() error {
	entries, err := l.kernel.learned(0)
	clear(l.counts)
	for _, e := range entries {
		l.count(e.port, true)
	}
	return err
}

func (l *limiter) count(port int, added bool) {
	switch {
	case l.full[port] != nil: // the periodic check handles it
	case added:
		if l.counts[port]++; l.counts[port] > l.Max {
			delete(l.counts, port)
			l.report(port, l.overflow(port))
		}
	case l.counts[port] > 1:
		l.counts[port]--
	default:
		delete(l.counts, port)
	}
}

// identify returns nil if the limit does not apply to the port.
func (l *limiter) identify(port int) (*fullPort, error) {
	name, master, err := l.kernel.link(port)
	if err != nil || master == 0 || slices.Contains(l.Exempt, name) {
		return nil, err
	}
	if bridge, _, err := l.kernel.link(master); err != nil || bridge != l.Bridge {
		return nil, err
	}
	return &fullPort{name: name}, nil
}

// overflow locks the port before counting its entries, since a flood adds thousands per millisecond.
func (l *limiter) overflow(port int) error {
	p, err := l.identify(port)
	if p == nil {
		return err
	}
	l.full[port] = p
	if err := l.kernel.setFlag(port, unix.IFLA_BRPORT_LOCKED, true); err != nil {
		return err
	}
	return l.enforce(port)
}

// enforce deletes the excess entries of a locked port, or unlocks the port if it has room again.
func (l *limiter) enforce(port int) error {
	p := l.full[port]
	entries, err := l.kernel.learned(port)
	if err != nil {
		return err
	}
	// The estimate also grows when an address moves between ports, so a port that has not been
	// reported yet may never have exceeded the limit.
	if len(entries) <= l.Max*3/4 || !p.reported && len(entries) < l.Max {
		if p.reported {
			l.Log.Info("bridge port accepts new MAC addresses again", "port", p.name)
		}
		if len(entries) > 0 {
			l.counts[port] = len(entries)
		}
		return l.release(port)
	}
	excess := entries[:max(0, len(entries)-l.Max)] // the kernel lists the newest entries first
	if !p.reported {
		p.reported = true
		l.Log.Warn("too many MAC addresses on bridge port; refusing new addresses", "port", p.name, "limit", l.Max)
	} else if len(excess) > 0 && !p.noLearning {
		// The kernel is too old for locked ports, or the frames go to link-local addresses, from which
		// even a locked port learns.
		p.noLearning = true
		if err := l.kernel.setFlag(port, unix.IFLA_BRPORT_LEARNING, false); err != nil {
			return err
		}
	}
	for _, e := range excess {
		if err := l.kernel.forget(e); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

func (l *limiter) release(port int) error {
	if l.full[port].noLearning {
		if err := l.kernel.setFlag(port, unix.IFLA_BRPORT_LEARNING, true); err != nil {
			return err
		}
	}
	if err := l.kernel.setFlag(port, unix.IFLA_BRPORT_LOCKED, false); err != nil {
		return err
	}
	delete(l.full, port)
	return nil
}

// report logs a failure, unless it means that the port was deleted or has left the bridge.
func (l *limiter) report(port int, err error) {
	switch {
	case errors.Is(err, unix.ENODEV), errors.Is(err, unix.EOPNOTSUPP):
		delete(l.full, port)
		delete(l.counts, port)
	case err != nil:
		l.Log.Warn("cannot enforce MAC address limit", "bridge", l.Bridge, "ifindex", port, "err", err)
	}
}
