package addon

import (
	"context"
	"errors"
	"fmt"
	"strings"

	core "k8s.io/api/core/v1"
	failures "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"
)

// Cleanup removes what the add-on has stored in the API server: the ConfigMap with the list of
// peers, and its annotations and conditions on all nodes. Run it after the add-on has been removed.
// If config is nil, the pod's in-cluster configuration is used.
func Cleanup(ctx context.Context, config *rest.Config) (err error) {
	if config == nil {
		if config, err = rest.InClusterConfig(); err != nil {
			return err
		}
	}
	c, err := newClient(config)
	if err != nil {
		return err
	}
	var nodes core.NodeList
	if err := c.core.Get().Resource("nodes").Do(ctx).Into(&nodes); err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	var errs []error
	check := func(what string, err error) {
		if err != nil && !failures.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("%s: %w", what, err))
		}
	}
	annotations := map[string]any{}
	for _, key := range overlayAnnotations {
		annotations[key] = nil
	}
	for _, node := range nodes.Items {
		var conditions []any
		for _, old := range node.Status.Conditions {
			// The next network plugin may have set NetworkUnavailable already.
			if old.Type == policiesEnforced || old.Type == core.NodeNetworkUnavailable && strings.HasPrefix(old.Reason, "Weaver") {
				conditions = append(conditions, map[string]any{"type": old.Type, "$patch": "delete"})
			}
		}
		check("clean up node "+node.Name, c.patchNode(ctx, node.Name, conditions, annotations))
	}
	check("delete ConfigMap "+objectName, c.core.Delete().Namespace(namespace).Resource("configmaps").Name(objectName).Do(ctx).Error())
	return errors.Join(errs...)
}
