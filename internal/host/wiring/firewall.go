package wiring

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/host/tunnelguard"
)

// firewallPause is the minimum interval between checks of unchanged rules, because reading the rules is expensive on some hosts.
// It is a little shorter than the interval of the passes, so that no pass skips the check.
const firewallPause = repair.Interval * 9 / 10

// restorePause is the minimum interval between checks after notifications. It bounds the work if another
// program keeps undoing the repairs.
const restorePause = 250 * time.Millisecond

// Firewall maintains the firewall rules without which the host may drop the traffic of containers. Errors are reported and
// retried, and do not affect other parts.
type Firewall struct {
	bridge  string
	wanted  func() firewall.Rules
	log     *slog.Logger
	probe   func() (tunnelguard.Level, error) // cached
	wake    func()
	changed atomic.Bool // the kernel has reported a change since the last check

	checking  sync.Mutex // held during a check; guards the fields below
	checked   time.Time
	attempted firewall.Rules // in the last check
	applied   firewall.Rules // in the last check that succeeded
	tunnels   tunnelguard.Rules

	mu     sync.Mutex // guards status
	status FirewallStatus
}

// FirewallStatus describes the state of the rules.
type FirewallStatus struct {
	Exposed    []netip.Prefix // subnets for which the rules were last applied
	Repairs    int            // how often missing rules were restored
	Trouble    []string       // rules and settings that may block the overlay's traffic
	Unfiltered string         // why the guard of encrypted tunnels is missing or incomplete
}

// NewFirewall adds a task that maintains the rules that wanted describes, apart from the name of the
// bridge. The rules are first created by [Firewall.Check] or by the next pass, and are removed with the
// bridge.
func NewFirewall(b *Bridge, wanted func() firewall.Rules) (*Firewall, error) {
	if err := b.record(Part{partFirewall, b.Name}); err != nil {
		return nil, err
	}
	f := &Firewall{bridge: b.Name, wanted: wanted, log: b.host.log, probe: sync.OnceValues(tunnelguard.Probe), wake: b.host.Poke}
	b.firewall = wanted
	b.host.Watch(func(ctx context.Context, poke func()) error {
		return firewall.Watch(ctx, b.Name, func() {
			f.changed.Store(true)
			poke()
			backoff.Sleep(ctx, restorePause)
		})
	})
	b.host.Add("firewall", func(context.Context) (device.Changes, error) {
		f.Check() // logs and counts its repairs itself
		return nil, nil
	})
	return f, nil
}

// Check applies the rules if they have changed or are due to be verified.
func (f *Firewall) Check() {
	f.checking.Lock()
	defer f.checking.Unlock()
	want := f.wanted()
	want.Tunnels = f.tunnels
	if want.Bridge = f.bridge; !f.needsIsolation(want.Isolated) {
		want.Isolated = ""
	}
	if f.changed.Swap(false) || time.Since(f.checked) >= firewallPause || !want.Equal(f.attempted) {
		f.checked, f.attempted = time.Now(), want
		f.apply(want)
	}
}

// GuardTunnels sets the guard of encrypted tunnels. The rules change at once, but not before the first
// Check, because they share a table with rules that are not known until then. Failures are retried.
func (f *Firewall) GuardTunnels(ports []uint16, plain []tunnelguard.Tunnel) {
	f.checking.Lock()
	defer f.checking.Unlock()
	f.tunnels = tunnelguard.Rules{Ports: ports, Plain: plain}
	var unfiltered string
	if len(ports) > 0 {
		var lack error
		if f.tunnels.Level, lack = f.probe(); lack != nil {
			unfiltered = lack.Error()
		}
	}
	f.attempted.Tunnels = f.tunnels
	if !f.checked.IsZero() && firewall.EnsureTunnelGuard(f.attempted) != nil {
		f.changed.Store(true) // the next check reports the error
		f.wake()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.status.Unfiltered = unfiltered
}

// GuardedPorts returns the ports of the last call of GuardTunnels.
func (f *Firewall) GuardedPorts() []uint16 {
	f.checking.Lock()
	defer f.checking.Unlock()
	return slices.Clone(f.tunnels.Ports)
}

// needsIsolation reports whether the isolation rules are needed. They turn on connection tracking,
// which slows down every packet, so they are left out on hosts without the device.
func (f *Firewall) needsIsolation(name string) bool {
	if name == "" || name == f.bridge {
		return false
	}
	exists, err := device.Exists(name)
	return exists || err != nil
}

// apply creates missing rules and removes wrong rules.
func (f *Firewall) apply(want firewall.Rules) {
	done, err := firewall.Ensure(want)
	trouble := done.Obstacles
	if err != nil {
		trouble = append(trouble, err.Error())
	} else if f.bridge == DefaultBridge { // Weave Net has rules for this bridge only
		trouble = append(trouble, f.replaceWeaveNet()...)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, t := range trouble {
		if !slices.Contains(f.status.Trouble, t) {
			f.log.Warn("firewall may block traffic", "trouble", t)
		}
	}
	f.status.Trouble = trouble
	if err != nil {
		return
	}
	added := strings.Join(done.Added, ", ")
	switch {
	case len(done.Added)+done.Removed == 0:
		if done.Moved > 0 {
			f.log.Info("firewall rules moved below the rules of another program", "moved", done.Moved)
		}
	case want.Equal(f.applied):
		f.status.Repairs++
		f.log.Warn("firewall rules restored", "added", added, "removed", done.Removed)
	case done.Removed == 0: // routine at the start and after "expose"
		f.log.Debug("firewall rules added", "added", added)
	default:
		f.log.Info("firewall rules updated", "added", added, "removed", done.Removed)
	}
	f.applied, f.status.Exposed = want, want.Exposed
}

// replaceWeaveNet removes the rules of Weave Net, which ours replace. It returns descriptions of problems with rules that stay.
func (f *Firewall) replaceWeaveNet() (trouble []string) {
	found, err := firewall.RemoveWeaveNetRules(f.bridge)
	if err != nil {
		trouble = append(trouble, err.Error())
	}
	if len(found.Removed) > 0 {
		f.log.Info("firewall rules of Weave Net removed", "chains", found.Removed)
	}
	if found.Policy {
		trouble = append(trouble, "leftover rules of Weave Net's policy controller (chains WEAVE-NPC*) drop connections to new pods")
	}
	return trouble
}

// Status returns the status of the rules.
func (f *Firewall) Status() FirewallStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.status
}
