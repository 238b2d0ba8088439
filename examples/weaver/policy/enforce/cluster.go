package enforce

import (
	"context"
	"fmt"
	"slices"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/base/chans"
)

// Sync replaces all objects and policy problems with a complete listing from the API server. Call
// it first, and again after each new listing. Only the rules of changed objects are updated.
func (e *Enforcer) Sync(o policy.Objects, problems map[policy.NamespacedName][]string) {
	e.change(func(c *policy.Compiler) {
		for i := range o.Pods {
			e.noteArrival(&o.Pods[i])
		}
		c.Replace(o)
		for i := range o.Pods {
			e.identify(o.Pods[i].Addrs)
		}
		e.current = true
		e.urgent = true
		clear(e.problems)
		for name, list := range problems {
			e.setProblems(name, list)
		}
		e.known()
	})
}

// SetSourceError records why the source of the objects, such as a file, cannot be used. The objects
// from the last Sync stay in effect, and [Status.Faults] shows the error until it is cleared with nil.
func (e *Enforcer) SetSourceError(err error) {
	if err != nil {
		err = fmt.Errorf("network policies not loaded, any previous rules stay in effect: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.fault("source of policies", err)
}

// known records that the objects are known. The caller holds mu.
func (e *Enforcer) known() {
	if !e.ready {
		e.ready = true
		close(e.synced)
	}
}

// SetNamespace adds a namespace or replaces its labels.
func (e *Enforcer) SetNamespace(name string, labels map[string]string) {
	e.change(func(c *policy.Compiler) { c.SetNamespace(name, labels) })
}

// DeleteNamespace deletes a namespace. The caller deletes its pods and policies separately.
func (e *Enforcer) DeleteNamespace(name string) {
	e.change(func(c *policy.Compiler) { c.DeleteNamespace(name) })
}

// SetPod adds or replaces a pod.
func (e *Enforcer) SetPod(p policy.Pod) {
	e.change(func(c *policy.Compiler) {
		e.noteArrival(&p)
		c.SetPod(p)
		e.identify(p.Addrs)
	})
}

// DeletePod deletes a pod.
func (e *Enforcer) DeletePod(name policy.NamespacedName) {
	e.change(func(c *policy.Compiler) { c.DeletePod(name) })
}

// SetPolicy adds or replaces a policy. The problems name fields that are not enforced as written; see package kube.
func (e *Enforcer) SetPolicy(p policy.Policy, problems ...string) {
	e.change(func(c *policy.Compiler) {
		c.SetPolicy(p)
		e.urgent = true
		e.setProblems(p.NamespacedName, problems)
	})
}

// DeletePolicy deletes a policy.
func (e *Enforcer) DeletePolicy(name policy.NamespacedName) {
	e.change(func(c *policy.Compiler) {
		c.DeletePolicy(name)
		e.urgent = true
		e.setProblems(name, nil)
	})
}

// SetClusterPolicies replaces all cluster policies and their problems, which are keyed by
// [policy.ClusterPolicy.ID]. Only the rules of changed policies are updated.
func (e *Enforcer) SetClusterPolicies(list []policy.ClusterPolicy, problems map[policy.NamespacedName][]string) {
	e.change(func(c *policy.Compiler) {
		for _, p := range append(c.State().ClusterPolicies(), list...) {
			e.setProblems(p.ID(), problems[p.ID()])
		}
		c.SetClusterPolicies(list)
		e.urgent = true
	})
}

// SetNode adds or replaces a node.
func (e *Enforcer) SetNode(n policy.Node) { e.change(func(c *policy.Compiler) { c.SetNode(n) }) }

// DeleteNode deletes a node.
func (e *Enforcer) DeleteNode(name string) { e.change(func(c *policy.Compiler) { c.DeleteNode(name) }) }

func (e *Enforcer) setProblems(name policy.NamespacedName, problems []string) {
	if slices.Equal(problems, e.problems[name]) {
		return
	}
	if len(problems) == 0 {
		delete(e.problems, name)
		return
	}
	for _, text := range problems {
		e.log.Warn("network policy is not enforced as written", "policy", name, "problem", text)
	}
	e.problems[name] = problems
}

func (e *Enforcer) change(f func(*policy.Compiler)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f(e.compiler)
	e.changed = true
	chans.Wake(e.wake)
}

// Attach isolates a pod that is about to start on this host, and returns once the kernel enforces
// the isolation. Rules that depend on the pod's labels follow when the API server has described the
// pod. If no cluster objects are known yet, Attach waits for them. If it returns an error, the pod
// must not be started.
func (e *Enforcer) Attach(ctx context.Context, endpoint policy.Endpoint) error {
	select {
	case <-e.synced:
	case <-ctx.Done():
		return fmt.Errorf("waiting for the network policies of the cluster: %w", ctx.Err())
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	previous, changed := e.endpoints[endpoint.ID]
	err := e.attach(endpoint)
	if err != nil {
		e.detach(endpoint.ID)
		if changed { // the pod runs, with its previous addresses
			_ = e.attach(previous) // like the first error, this one is repaired by the next update
		}
		return fmt.Errorf("isolating pod %s: %w", endpoint.Pod, err)
	}
	return nil
}

// attach adds an endpoint to the rules. The caller holds mu.
func (e *Enforcer) attach(endpoint policy.Endpoint) error {
	_, running := e.endpoints[endpoint.ID]
	e.compiler.Attach(endpoint)
	endpoint.DropBroadcast = e.dropsBroadcast(endpoint)
	e.endpoints[endpoint.ID] = endpoint
	if !running && slices.ContainsFunc(endpoint.Addrs, e.compiler.State().Selected) {
		if cause := e.bypass(); cause != "" {
			return fmt.Errorf("a network policy selects the pod, but this host cannot enforce it: %s", cause)
		}
	}
	if e.guarding() {
		if err := e.cfg.Guard.Set(endpoint.Guarded()); err != nil {
			e.unguarded = true
			return err
		}
	}
	return e.apply()
}

// bypass explains why packets between pods bypass the filter, or returns "".
func (e *Enforcer) bypass() string {
	if e.cfg.Bypassed != "" || e.cfg.Leak == nil {
		return e.cfg.Bypassed
	}
	return e.cfg.Leak()
}

// Detach removes an endpoint. It cannot fail: any rules left in the kernel refer to an interface
// that no longer exists, and are removed later.
func (e *Enforcer) Detach(id string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.forgetAdopted(id)
	e.detach(id)
}

func (e *Enforcer) detach(id string) {
	endpoint, known := e.endpoints[id]
	if !known {
		return
	}
	delete(e.endpoints, id)
	e.compiler.Detach(id)
	if e.guarding() && e.cfg.Guard.Delete(endpoint.Port) != nil {
		e.unguarded = true
	}
	chans.Wake(e.wake)
}

// Decide returns the verdict that the current policies give for a connection.
func (e *Enforcer) Decide(c policy.Connection) policy.Decision {
	e.mu.Lock()
	defer e.mu.Unlock()
	return policy.Decide(e.compiler.State(), c)
}

// View calls f with the current objects. The function must not modify or retain the state, and must
// not call the Enforcer.
func (e *Enforcer) View(f func(*policy.State)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f(e.compiler.State())
}
