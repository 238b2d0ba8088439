package addon

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/base/backoff"
)

// policiesEnforced is the node condition that shows whether network policies have an effect.
const policiesEnforced core.NodeConditionType = "NetworkPoliciesEnforced"

var overlayAnnotations = []string{kube.OverlayAddressAnnotation, kube.OverlayAddress6Annotation}

const (
	// settleTime is how long a failure must last before it becomes a condition. Short failures are
	// normal: the daemon needs a moment to start, and a new pod may have the address of a pod that
	// the API server still counts as running.
	settleTime = 15 * time.Second
	// farewellTimeout is half of the pod's termination grace period.
	farewellTimeout = 5 * time.Second
)

// condition is a node condition without its times.
type condition struct {
	kind            core.NodeConditionType
	status          core.ConditionStatus
	reason, message string
	failure         bool
}

func networkUnavailable(cause error) condition {
	return condition{core.NodeNetworkUnavailable, core.ConditionTrue, "WeaverIsNotReady", cause.Error(), true}
}

// ReportRefusal shows in the node's condition NetworkUnavailable why the add-on does not start. A later
// [Addon.Run] resets the condition when the node is ready.
func (a *Addon) ReportRefusal(ctx context.Context, cause error) error {
	update, _ := networkUnavailable(cause).update(&core.Node{})
	return a.api.patchNode(ctx, a.Node, []any{update}, nil)
}

// conditions returns the conditions that the node should have.
func (h healthState) conditions() (list []condition) {
	switch {
	case h.notReady != nil:
		list = append(list, networkUnavailable(h.notReady))
	case h.prepared:
		list = append(list, condition{core.NodeNetworkUnavailable, core.ConditionFalse, "WeaverIsReady", "weaver connects the pods", false})
	}
	if h.enforcer == nil {
		return append(list, condition{policiesEnforced, core.ConditionFalse, "Disabled", "network policies are disabled", true})
	}
	switch s := h.enforcer.Status(); {
	case len(s.Faults) > 0:
		list = append(list, condition{policiesEnforced, core.ConditionFalse, "Weaver", strings.Join(s.Faults, "; "), true})
	case s.Synced:
		list = append(list, condition{policiesEnforced, core.ConditionTrue, "Weaver", "network policies are enforced", false})
	}
	return list
}

// keepConditions keeps the node's conditions and its overlay address up to date until ctx is
// canceled. It compares them with the node object, so it restores them after the node has
// registered again.
func (n *nodes) keepConditions(ctx context.Context) {
	failing := map[core.NodeConditionType]time.Time{}
	for ; ctx.Err() == nil; n.awaitCheck(ctx) {
		node := nodeIn(n.list, n.Node)
		if node == nil {
			continue
		}
		h := n.health.get()
		var changed []any
		for _, c := range h.conditions() {
			if !c.failure {
				delete(failing, c.kind)
			} else if failing[c.kind].IsZero() {
				failing[c.kind] = time.Now()
			}
			if update, differs := c.update(node); differs && (!c.failure || time.Since(failing[c.kind]) >= settleTime) {
				changed = append(changed, update)
			}
		}
		annotations := map[string]any{}
		for _, key := range overlayAnnotations {
			if addr, found := h.overlayAddrs[key]; found && addr != node.Annotations[key] {
				annotations[key] = addr
			} else if !found && h.overlayAddrs != nil && node.Annotations[key] != "" {
				annotations[key] = nil
			}
		}
		if len(changed)+len(annotations) == 0 {
			continue
		}
		if err := n.api.patchNode(ctx, n.Node, changed, annotations); err != nil && ctx.Err() == nil && n.health.get().apiErr == nil {
			n.Log.Warn("node conditions not updated", "err", err)
			_ = backoff.Sleep(ctx, lastRetry)
		}
	}
	// The add-on cannot tell an update from its removal. After an update, the next run sets the
	// condition again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), farewellTimeout)
	defer cancel()
	stopped, _ := condition{kind: policiesEnforced, status: core.ConditionUnknown, reason: "Stopped", message: "the add-on is not running"}.update(&core.Node{})
	_ = n.api.patchNode(ctx, n.Node, []any{stopped}, nil) // there is no time for another attempt
}

// awaitCheck waits until the next check is due, or until the node has become ready.
func (n *nodes) awaitCheck(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-n.prepared:
	case <-time.After(checkInterval):
	}
}

// update returns the condition to store in a node, and whether it differs from the stored one.
func (c condition) update(node *core.Node) (_ core.NodeCondition, differs bool) {
	now := meta.Now()
	next := core.NodeCondition{Type: c.kind, Status: c.status, Reason: c.reason, Message: c.message, LastHeartbeatTime: now, LastTransitionTime: now}
	i := slices.IndexFunc(node.Status.Conditions, func(old core.NodeCondition) bool { return old.Type == c.kind && old.Status == c.status })
	if i < 0 {
		return next, true
	}
	old := node.Status.Conditions[i]
	next.LastTransitionTime = old.LastTransitionTime
	return next, c.failure && old.Message != c.message
}

// patchNode merges conditions and annotations into a node. A nil annotation is deleted.
func (c client) patchNode(ctx context.Context, name string, conditions []any, annotations map[string]any) error {
	patch := map[string]any{}
	if len(conditions) > 0 {
		patch["status"] = map[string]any{"conditions": conditions}
	}
	if len(annotations) > 0 {
		patch["metadata"] = map[string]any{"annotations": annotations}
	}
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return c.core.Patch(types.StrategicMergePatchType).Resource("nodes").Name(name).SubResource("status").Body(body).Timeout(lastRetry).Do(ctx).Error()
}
