package tchook

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// pollInterval is how often Watch looks for new tcx programs. A poll takes about two system calls for each hook with a
// program of ours. The nftables rules protect a port in the meantime.
const pollInterval = 5 * time.Second

// Watch calls changed with the name of a port whenever SetChecks or SetSeal may have work to do for it. It returns when ctx
// is canceled. Calls of changed may overlap.
func (k *Keeper) Watch(ctx context.Context, changed func(port string)) error {
	report := func(ports []string) {
		for _, name := range ports {
			changed(name)
		}
	}
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_TC}})
	report(k.invalidateAll()) // without notifications, the caller's retries verify everything
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var poller sync.WaitGroup
	defer poller.Wait()
	defer cancel()
	poller.Go(func() {
		tick := time.NewTicker(pollInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				report(k.poll())
			}
		}
	})
	return w.Run(ctx, func(b nlwatch.Batch) { report(k.notified(b)) })
}

// notified marks the devices that the notifications are about as outdated, and returns their names.
func (k *Keeper) notified(b nlwatch.Batch) (ports []string) {
	if b.Lost {
		return k.invalidateAll()
	}
	for _, m := range b.Messages {
		switch m.Type {
		case unix.RTM_NEWTFILTER:
			if !k.announcesOwnChecks(m.Data) {
				ports = append(ports, k.invalidate(nlmsg.Index(m.Data))...)
			}
		case unix.RTM_DELQDISC, unix.RTM_DELTFILTER, unix.RTM_DELCHAIN:
			ports = append(ports, k.invalidate(nlmsg.Index(m.Data))...)
		case unix.RTM_DELLINK:
			if len(m.Data) == 0 || m.Data[0] == unix.AF_BRIDGE { // the device has only left its bridge
				continue
			}
			k.forget(nlmsg.Index(m.Data))
			if nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_IFNAME).Text() == Sentinel(k.bridge) {
				ports = append(ports, k.invalidateAll()...)
			}
		}
	}
	return ports
}

// announcesOwnChecks reports whether a message about a new filter shows exactly the checks that the Keeper has put on
// that hook as a filter. Otherwise each write would make the caller compile and verify the same programs again.
func (k *Keeper) announcesOwnChecks(m []byte) bool {
	f, ok := parseFilter(m)
	if !ok || f.Role != Checks {
		return false
	}
	index, parent := nlmsg.Index(m), binary.NativeEndian.Uint32(m[12:])

	k.mu.Lock()
	defer k.mu.Unlock()

	a := k.applied[slot{index, Checks}]
	if a == nil || a.gap != nil {
		return false
	}
	for i, h := range bothHooks(index) {
		if h.parent() == parent {
			return len(a.programs[i]) == 0 && a.digests[i] == sha256.Sum256(f.Ops)
		}
	}
	return false
}

// poll marks the devices whose tcx programs have changed as outdated, and returns their names.
func (k *Keeper) poll() (ports []string) {
	for key, a := range k.snapshot() {
		for i, h := range bothHooks(key.index) {
			if a.digests[i] == (code{}).digest {
				continue
			}
			ids, err := programIDs(h)
			if errors.Is(err, errNoTCX) {
				return nil
			}
			if err == nil && !slices.Equal(ids, a.programs[i]) {
				ports = append(ports, k.invalidate(key.index)...)
			}
		}
	}
	return ports
}

// snapshot returns the attempts. Only their field current changes later.
func (k *Keeper) snapshot() map[slot]*attempt {
	k.mu.Lock()
	defer k.mu.Unlock()
	return maps.Clone(k.applied)
}

func (k *Keeper) invalidateAll() (ports []string) {
	for key := range k.snapshot() {
		ports = append(ports, k.invalidate(key.index)...)
	}
	return ports
}

// invalidate marks a device as outdated. It returns the device's name if the device should have any program.
func (k *Keeper) invalidate(index int) (names []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, role := range keptRoles {
		if a := k.applied[slot{index, role}]; a != nil && !a.empty() {
			a.current = false
			names = []string{a.port.Name}
		}
	}
	return names
}

func (k *Keeper) forget(index int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, role := range keptRoles {
		delete(k.applied, slot{index, role})
	}
}
