package host

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/host/wiring"
)

// Reconciler runs tasks that repair the host's network configuration. It runs them after every
// netlink notification and every 10 seconds, and retries tasks that fail.
type Reconciler struct{ r *wiring.Reconciler }

// An Ensurer brings one part of the host into its configured state and describes its changes.
type Ensurer func(context.Context) (device.Changes, error)

// NewReconciler returns a Reconciler without tasks.
func NewReconciler(log *slog.Logger) *Reconciler { return &Reconciler{wiring.NewReconciler(log)} }

// Add adds a task. Tasks run in the order in which they were added. Add must not be called after Run.
func (r *Reconciler) Add(name string, ensure Ensurer) { r.r.Add(name, wiring.Ensurer(ensure)) }

// Start runs a task once and adds it if it succeeds. If the task fails because a device is missing,
// Start runs the earlier tasks and tries again.
func (r *Reconciler) Start(name string, ensure Ensurer) error {
	return r.r.Start(name, wiring.Ensurer(ensure))
}

// Poke schedules a pass. It does not block.
func (r *Reconciler) Poke() { r.r.Poke() }

// Run runs the tasks until ctx is cancelled.
func (r *Reconciler) Run(ctx context.Context) error { return r.r.Run(ctx) }

// Pass runs every task that is not backing off, and returns the time at which the next pass is due.
func (r *Reconciler) Pass(ctx context.Context, now time.Time) (next time.Time) {
	return r.r.Pass(ctx, now)
}

// Status returns the number of repairs so far and the errors of the tasks that are failing.
func (r *Reconciler) Status() (repairs int, faults []string) { return r.r.Status() }

// Firewall maintains the rules that let container traffic pass the host's firewall.
type Firewall struct {
	f          *firewall.Keeper
	masquerade bool
}

// Exposed lists the overlay subnets in which the host has an address.
type Exposed struct {
	Subnets []netip.Prefix
	Routed  []netip.Prefix // subnets that are not masqueraded
	Local   []netip.Addr   // containers that see the real source address of connections from other networks
}

// OpenFirewall creates the rules for a bridge and adds a task that maintains them. Call it before
// attaching containers. The rules are removed together with the bridge. They let the host route for any machine.
//
// Deprecated: hostnet.Host maintains the rules itself, and routes only for its own containers.
func OpenFirewall(b *Bridge, masquerade bool, exposed func() Exposed) (*Firewall, error) {
	f, err := b.bridge.KeepFirewall(func() firewall.Rules {
		e := exposed()
		return firewall.Rules{
			Exposed: e.Subnets, Routed: e.Routed, Local: e.Local, Masquerade: masquerade,
			Restrictions: firewall.Restrictions{Lifted: true}, // the rules would not know the host's containers
		}
	})
	if err != nil {
		return nil, err
	}
	_ = f.Check() // Status reports the errors
	return &Firewall{f, masquerade}, nil
}

// Status returns the state of the rules.
func (f *Firewall) Status() api.FirewallStatus {
	st := f.f.Status()
	return api.FirewallStatus{Exposed: st.Exposed, Masquerade: f.masquerade, Repairs: st.Repairs, Trouble: firewall.Texts(st.Trouble)}
}
