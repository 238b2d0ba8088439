package enforce

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// guarding reports whether the guard's rules are in the kernel. The caller holds mu.
func (e *Enforcer) guarding() bool {
	return e.cfg.Guard != nil && !e.unguarded && e.noGuard == nil && e.cfg.Bypassed == ""
}

// dropsBroadcast returns the value that an endpoint's DropBroadcast should have. The caller holds mu.
func (e *Enforcer) dropsBroadcast(endpoint policy.Endpoint) bool {
	return slices.ContainsFunc(endpoint.Addrs, e.compiler.State().RestrictsIngress)
}

// restoreGuard replaces the guard's rules if they are unknown. The caller holds mu.
func (e *Enforcer) restoreGuard() error {
	if e.cfg.Guard == nil || !e.unguarded || e.cfg.Bypassed != "" {
		return nil
	}

	var guarded []acl.Endpoint
	for id, endpoint := range e.endpoints {
		endpoint.DropBroadcast = e.dropsBroadcast(endpoint)
		e.endpoints[id] = endpoint
		guarded = append(guarded, endpoint.Guarded())
	}

	err := e.cfg.Guard.Reset(guarded)
	e.noGuard = nil
	if errors.Is(err, errors.ErrUnsupported) {
		e.noGuard = err
		err = nil
	}
	e.fault(spoofGuard, err)
	e.unguarded = err != nil
	return err
}

// updateGuard corrects DropBroadcast for the pods whose rules an update has changed. The caller holds mu.
func (e *Enforcer) updateGuard(u acl.Update) error {
	if !e.guarding() {
		return nil
	}
	touched := map[netip.Addr]bool{}
	for _, s := range slices.Concat(u.RemovedSubjects, u.AddedSubjects) {
		touched[s.Addr] = true
	}
	var changed []policy.Endpoint
	for id, endpoint := range e.endpoints {
		affected := u.Reset || slices.ContainsFunc(endpoint.Addrs, func(a netip.Addr) bool { return touched[a] })
		if affected && endpoint.DropBroadcast != e.dropsBroadcast(endpoint) {
			endpoint.DropBroadcast = !endpoint.DropBroadcast
			e.endpoints[id], changed = endpoint, append(changed, endpoint)
		}
	}
	if len(changed) == 0 || len(changed) == 1 && e.cfg.Guard.Set(changed[0].Guarded()) == nil {
		return nil
	}
	e.unguarded = true // one Reset is faster than a transaction for each pod, and repairs a failed Set
	return e.restoreGuard()
}
