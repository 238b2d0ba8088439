package enforce

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/chans"
)

// watch starts goroutines that signal when another program may have changed the rules. If a
// subscription fails, the periodic check still finds the changes.
func (e *Enforcer) watch(ctx context.Context, wg *sync.WaitGroup) <-chan struct{} {
	changed := make(chan struct{}, 1)
	for _, rules := range []any{e.cfg.Filter, e.cfg.Guard} {
		if w, ok := rules.(Watcher); ok && e.cfg.Bypassed == "" {
			wg.Go(func() {
				if err := w.Watch(ctx, func() { chans.Wake(changed) }); err != nil {
					e.log.Warn("kernel notifications unavailable, polling", "err", err, "interval", checkInterval)
				}
			})
		}
	}
	return changed
}

// verify returns an error if another program has changed the rules. The caller holds mu.
func (e *Enforcer) verify() error {
	if err := e.cfg.Filter.Check(); err != nil {
		return err
	}
	if e.cfg.Guard != nil && e.noGuard == nil && !e.unguarded {
		return e.cfg.Guard.Check()
	}
	return nil
}

// noteArrival records the addresses that are new for a pod. A pod on another node starts before its
// address arrives. Until then, the rules take the pod for the previous owner of the address, or for
// no pod at all. The caller holds mu.
func (e *Enforcer) noteArrival(p *policy.Pod) {
	if !e.ready || e.cfg.Bypassed != "" {
		return
	}
	state := e.compiler.State()
	before, _ := state.Pod(p.NamespacedName)
	for _, addr := range p.Addrs {
		// A pod of a lost node keeps claiming an address that another pod has reused. That claim
		// is not new, unless the pod's network has been set up again.
		claimed := slices.Contains(before.Addrs, addr) && before.Since.Equal(p.Since)
		if owner, _ := state.PodAt(addr); owner.NamespacedName != p.NamespacedName && !claimed {
			e.arrived[addr] = true
		}
	}
}

// reviewArrivals ends the connections that have escaped a policy in that way. It reads the whole
// conntrack table, which takes at most a twentieth of the time however many pods start. It does not
// hold mu meanwhile, so that pods can be attached.
func (e *Enforcer) reviewArrivals() {
	began := time.Now()
	arrived := e.takeArrivals(began)
	if len(arrived) == 0 {
		return
	}
	err := e.disconnect("the address of a pod was unknown", func(c allow.Connection) bool {
		return (arrived[c.Source] || arrived[c.Destination]) && e.Denies(c)
	})
	e.mu.Lock()
	defer e.mu.Unlock()
	e.fault(escaped, err)
	if err != nil {
		maps.Copy(e.arrived, arrived)
	}
	e.nextReview = began.Add(20 * time.Since(began))
}

// takeArrivals returns the addresses that are due for review, once the kernel has their rules.
func (e *Enforcer) takeArrivals(now time.Time) (arrived map[netip.Addr]bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.arrived) == 0 || now.Before(e.nextReview) || e.apply() != nil {
		return nil
	}
	arrived, e.arrived = e.arrived, map[netip.Addr]bool{}
	if len(e.isolated) == 0 {
		e.fault(escaped, nil)
		return nil
	}
	return arrived
}

// Denies reports whether the policies deny a connection that this host's rules judge. Pass it to a
// filter that restores its rules by itself, such as lists.Gate.
func (e *Enforcer) Denies(c allow.Connection) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.deniedHere(c)
}

// Restored records that the filter has restored its rules by itself, and has then ended a number of
// connections for which [Enforcer.Denies] is true.
func (e *Enforcer) Restored(ended int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.repairs++
	e.logEnded(rulesMissing, ended)
}

// deniedHere is like Denies for a caller that holds mu.
func (e *Enforcer) deniedHere(c allow.Connection) bool {
	local := e.isolated[acl.Subject{Addr: c.Source, Direction: acl.Egress}] ||
		e.isolated[acl.Subject{Addr: c.Source, Direction: acl.Egress, ToNode: true}] ||
		e.isolated[acl.Subject{Addr: c.Destination, Direction: acl.Ingress}]
	return local && policy.Decide(e.compiler.State(), policy.ConnectionOf(c)).Verdict == policy.Deny
}

// disconnect ends the connections for which denied returns true. The rules judge only the first
// packet, so these connections would otherwise last.
func (e *Enforcer) disconnect(cause string, denied func(allow.Connection) bool) error {
	n, err := e.cfg.Filter.Disconnect(denied)
	if err != nil {
		return fmt.Errorf("connections that escaped the network policies while %s may remain: %w", cause, err)
	}
	e.logEnded(cause, n)
	return nil
}

// rulesMissing is the cause for which connections are ended after a repair.
const rulesMissing = "the rules were missing"

func (e *Enforcer) logEnded(cause string, n int) {
	if n > 0 {
		e.log.Warn("connections that escaped the network policies ended", "cause", cause, "connections", n)
	}
}
