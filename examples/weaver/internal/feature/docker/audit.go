package docker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// A finding says why the labels of a container are not in force.
type finding struct {
	text       string
	ns         namespace.Ref // zero if the container was stopped; otherwise the finding ends with the namespace
	unattached bool          // the finding also ends when the container is attached
}

var errUnattached = errors.New("it is not on the overlay")

// ContainerRunning is called by the watcher. It covers the containers that have not passed restrict: those that Weave Net
// has started, and those for which Docker does not call our driver, such as a container that shares another
// container's namespace.
//
// If the labels cannot be enforced, ContainerRunning stops a container that has started during this run of the daemon.
// It only reports an older container, so that upgrading the daemon does not cause an outage.
func (a *access) ContainerRunning(ctx context.Context, c container.InspectResponse) {
	if c.Config == nil || c.HostConfig == nil {
		return
	}
	restricted, unknown := accesslabel.Present(c.Config.Labels), accesslabel.Unknown(c.Config.Labels)
	if restricted {
		_ = a.setLabelUse(someLabels) // the next event tries again
	} else if len(unknown) == 0 {
		return
	}

	ns, err := namespace.Identify(fmt.Sprintf("/proc/%d/ns/net", c.State.Pid))
	if owner := namespace.ContainerID(c.State.Pid); err != nil || owner != "" && owner != c.ID { // it has exited, or runs on another host
		return
	}
	name := strings.TrimPrefix(c.Name, "/")
	started, _ := time.Parse(time.RFC3339Nano, c.State.StartedAt) // an invalid time counts as old
	if restricted {
		err = a.enforce(ctx, c, ns)
	}

	var f finding
	switch {
	case err == nil && len(unknown) > 0:
		f = finding{text: fmt.Sprintf("the unknown labels %.100q of container %s have no effect", unknown, name), ns: ns}
	case err == nil:
		a.ContainerRemoved(c.ID)
		return
	case ns.Gone() || ctx.Err() != nil:
		return
	case errors.Is(err, errUnattached):
		f = finding{fmt.Sprintf("the access rules of container %s have no effect, because %v", name, err), ns, true}
	case started.After(a.began) && a.kill(ctx, c.ID):
		f = finding{text: fmt.Sprintf("container %s was stopped, because its access rules cannot be enforced: %v", name, err)}
		a.core.Log().Warn("container stopped: access rules not enforced", "container", name, "err", err)
	default:
		f = finding{text: fmt.Sprintf("the access rules of container %s are not in force until it is restarted: %v", name, err), ns: ns}
		a.core.Log().Warn("access rules not enforced", "container", name, "err", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.findings[c.ID] = f
}

// kill stops a container through Docker's API, which keeps a restart policy from starting it again.
func (a *access) kill(ctx context.Context, id string) (ok bool) {
	_, err := a.watcher.API().ContainerKill(ctx, id, dockerclient.ContainerKillOptions{})
	return err == nil
}

// enforce gives the interfaces of a running container the lists in its labels.
func (a *access) enforce(ctx context.Context, c container.InspectResponse, ns namespace.Ref) error {
	interfaces := a.core.Ext().Endpoints.InNamespace(nodeext.NamespaceID(ns.Identity))
	lists, err := accesslabel.Parse(c.Config.Labels)
	if len(interfaces) == 0 && err != nil {
		return fmt.Errorf("%w, and its labels are invalid: %w", errUnattached, err)
	}
	if len(interfaces) == 0 {
		// Without outbound rules or without a network, the container may be waiting for `weaver attach`.
		if mode := c.HostConfig.NetworkMode; lists.To == nil || mode.IsNone() || mode.IsContainer() || namespace.IsOwn(ns.Path) {
			return errUnattached
		}
		return fmt.Errorf("it is not in a network of the driver %s", plugin.Name)
	}
	if err != nil {
		return err
	}
	differs := func(label, actual *allow.List) bool { return label != nil && label.String() != actual.String() }
	if c.HostConfig.NetworkMode.IsContainer() {
		if slices.ContainsFunc(interfaces, func(e nodeext.Endpoint) bool { return differs(lists.From, e.AllowFrom) || differs(lists.To, e.AllowTo) }) {
			return errors.New("it shares the network namespace of a container with other rules; move the labels to that container")
		}
		return nil
	}

	for _, e := range interfaces { // each list by itself, because Docker's bridge rules out only the outbound list
		if differs(lists.From, e.AllowFrom) {
			err = errors.Join(err, a.apply(ctx, e.ID, accesslabel.Lists{From: lists.From}))
		}
		if differs(lists.To, e.AllowTo) {
			err = errors.Join(err, a.apply(ctx, e.ID, accesslabel.Lists{To: lists.To}))
		}
	}
	if err != nil || lists.To == nil {
		return err
	}
	return confine.Namespace(ns.Path)
}

// ContainerRemoved is called by the watcher.
func (a *access) ContainerRemoved(id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.findings, id)
}

func (a *access) warnings() (list []string) {
	a.mu.Lock()
	findings := slices.Collect(maps.Values(a.findings))
	a.mu.Unlock()
	for _, f := range findings {
		ended := f.ns.Path != "" && f.ns.Gone()
		if attached := f.unattached && len(a.core.Ext().Endpoints.InNamespace(nodeext.NamespaceID(f.ns.Identity))) > 0; !ended && !attached {
			list = append(list, f.text)
		}
	}
	slices.Sort(list)
	return list
}
