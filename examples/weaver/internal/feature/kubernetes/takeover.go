package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/base/backoff"
)

// This file takes the running pods over from Weave Net's policy controller.

// replacePolicyController removes the rules of Weave Net's policy controller, which drop connections to pods that
// it does not know. The enforcer calls it when our rules for the adopted pods are in effect.
func (f *Feature) replacePolicyController() error {
	f.core.Host().Wake() // for labelAdopted

	st := f.core.Host().Inspection()
	if err := f.takeover.check(cmp.Or(f.requireCovered(st), f.requireNoLeak(st, leakByIPVS()))); err != nil {
		return err
	}
	return f.removePolicyController()
}

// dismissInterval is how often dismissPolicyController tries again, for example while iptables is locked.
const dismissInterval = 2 * time.Second

// dismissPolicyController removes the rules of Weave Net's policy controller from a host whose policies are turned
// off. Nothing updates those rules, so they would cut off every new pod.
func (f *Feature) dismissPolicyController(ctx context.Context) error {
	for {
		// The firewall reports the rules that stay.
		st := f.core.Host().Inspection()
		if st.Done && (!st.WeaveNetPolicy || f.removePolicyController() == nil) {
			return nil
		}
		if backoff.Sleep(ctx, dismissInterval) != nil {
			return nil
		}
	}
}

func (f *Feature) removePolicyController() error {
	removed, err := f.core.Host().RemoveWeaveNetPolicy()
	if len(removed) > 0 {
		f.core.Log().Info("rules of Weave Net's policy controller removed", "removed", removed)
	}
	return err
}

// requireCovered returns an error if a pod depends on Weave Net's rules for its isolation.
func (f *Feature) requireCovered(st hostnet.Inspection) error {
	_, selected := f.uncovered()
	rulesAbsent := st.Done && !st.WeaveNetPolicy
	if len(selected) == 0 || rulesAbsent {
		return nil
	}
	return fmt.Errorf("the rules of Weave Net's policy controller stay, because the daemon cannot find these isolated pods: %s; "+
		"delete those pods, so that they start again", strings.Join(selected, ", "))
}

// requireNoLeak returns an error if a leak would keep a running pod from starting again. A rollout from Weave Net
// then stops at the first such node, instead of succeeding and leaving pods to fail later.
func (f *Feature) requireNoLeak(st hostnet.Inspection, leak string) (err error) {
	rulesAbsent := st.Done && !st.WeaveNetPolicy
	if leak == "" || rulesAbsent {
		return nil
	}

	pods, adopted := f.runningEndpoints()
	f.enforcer.View(func(s *policy.State) {
		isSelected := func(e policy.Endpoint) bool { return slices.ContainsFunc(e.Addrs, s.Selected) }
		if slices.ContainsFunc(append(pods, adopted...), isSelected) {
			err = fmt.Errorf("the rules of Weave Net's policy controller stay, because isolated pods could not start again: %s", leak)
		}
	})
	return err
}

// awaitsTakeover returns an error while Weave Net's rules still have to isolate the pods.
func (f *Feature) awaitsTakeover(st hostnet.Inspection) error {
	// In mode fastdp, no rules apply to the pods, and the enforcer reports that.
	if f.enforcer == nil || !st.WeaveNetPolicy || f.core.Mode() == hostnet.ModeFastdp {
		return nil
	}
	return f.takeover.err()
}

// takeover records whether our rules can replace Weave Net's rules. It is safe for concurrent use.
type takeover struct {
	mu       sync.Mutex
	done     bool
	obstacle error
}

// check records the result of an attempt, and returns the new result of err. Success is final, so that a
// later policy cannot make the node unready.
func (t *takeover) check(obstacle error) error {
	t.mu.Lock()
	t.obstacle = obstacle
	t.done = t.done || obstacle == nil
	t.mu.Unlock()

	return t.err()
}

// err returns why Weave Net's rules have to stay, or nil.
func (t *takeover) err() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.done {
		return nil
	}
	return cmp.Or(t.obstacle, errors.New("the cluster's network policies have not replaced the rules of Weave Net's policy controller yet"))
}

// uncovered returns the sorted names of this host's pods to which no policies apply, and the names of those among
// them that a policy selects. The allocator has their addresses, but the daemon has no record with their ports.
func (f *Feature) uncovered() (pods, selected []string) {
	var addrs []netip.Prefix
	for _, o := range f.core.Pools().Owners() {
		if att, _ := f.core.Attachments().Get(o.Owner); !isEndpoint(att) {
			addrs = append(addrs, o.Addrs...)
		}
	}

	f.enforcer.View(func(s *policy.State) {
		for _, prefix := range addrs {
			addr := prefix.Addr()
			pod, known := s.PodAt(addr)
			if !known || s.Local(addr) { // the record of an adopted pod gets its labels later
				continue
			}

			pods = append(pods, pod.NamespacedName.String())
			if s.Selected(addr) {
				selected = append(selected, pod.NamespacedName.String())
			}
		}
	})

	slices.Sort(pods)
	slices.Sort(selected)
	return slices.Compact(pods), slices.Compact(selected)
}

// adoptTimeout limits how long a repair waits for a request that has locked an adopted container.
const adoptTimeout = 100 * time.Millisecond

// labelAdopted stores the pod that the enforcer has found for an adopted container, so that the next run can isolate
// the pod without the API server. It runs in every repair pass, because the cluster's pods may become known later.
func (f *Feature) labelAdopted(ctx context.Context, w node.Workload) error {
	if !w.Adopted || isEndpoint(f.core.Attachments().Describe(w)) {
		return nil
	}
	pod, known := f.enforcer.PodOf(w.ID)
	if !known {
		return nil
	}

	locking, cancel := context.WithTimeout(ctx, adoptTimeout)
	defer cancel()
	err := f.core.Update(locking, w.ID, func(w *node.Workload) error {
		w.Labels = core.PodLabels(&api.Pod{Namespace: pod.Namespace, Name: pod.Name})
		return nil
	})
	if errors.Is(err, node.ErrNotAttached) || errors.Is(err, context.DeadlineExceeded) { // the next pass tries again
		return nil
	}
	if err == nil {
		f.core.Log().Info("network policies applied to an adopted pod", "attachment", w.ID, "pod", pod)
	}
	return err
}
