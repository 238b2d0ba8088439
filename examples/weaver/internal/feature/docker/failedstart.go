package docker

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/ipam"
)

// This file finds the containers whose start has failed, and tells why from the errors that Docker has stored.

// notReadyMark precedes the error of a driver call that may succeed later without any change to the container.
// Docker stores the text, so later versions must keep recognizing it.
const notReadyMark = "weaver is not ready"

var (
	// waitError matches the error of a start that has failed only because it came too early.
	waitError = regexp.MustCompile(strings.Join([]string{
		notReadyMark,
		postponedMark,
		`weaver does not serve Docker networks`, // from the plugin's relay
		`unix \S*/` + plugin.Name + `\.sock: `,  // the relay was killed
		`(plugin|driver) "?` + plugin.Name + `"? (not found|in )`, // Docker has started before the relay
	}, "|"))
	// driverError matches any error that a plugin has returned.
	driverError = regexp.MustCompile(`\b(Ipam|Network)Driver\.\w+: `)
)

// isTemporary reports whether a driver call has failed because it had to wait. Whatever a call waits for, such as
// the address ring, a free address or the list of networks, it ends with a timeout. Only the allocator
// also asks its caller to try again.
func isTemporary(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ipam.ErrBusy) || errors.Is(err, ipam.ErrStore)
}

// listFailed returns the containers with a restart policy whose last start has failed.
func listFailed(ctx context.Context, docker *dockerclient.Client) (failed []container.InspectResponse, err error) {
	all, err := docker.ContainerList(ctx, dockerclient.ContainerListOptions{All: true})
	if err != nil {
		return nil, err
	}

	for _, summary := range all.Items {
		if summary.State == container.StateRunning || summary.State == container.StatePaused {
			continue
		}
		c, hasFailed, err := inspectFailed(ctx, docker, summary.ID)
		if err != nil {
			return nil, err
		}
		if hasFailed {
			failed = append(failed, c)
		}
	}
	return failed, nil
}

// inspectFailed returns a container, and whether it has a restart policy and its last start has failed. Docker
// responds only after a start that is in progress has ended.
func inspectFailed(ctx context.Context, docker *dockerclient.Client, id string) (c container.InspectResponse, hasFailed bool, err error) {
	found, err := docker.ContainerInspect(ctx, id, dockerclient.ContainerInspectOptions{})
	if errdefs.IsNotFound(err) {
		return c, false, nil
	}
	c = found.Container
	if err != nil || c.State == nil {
		return c, false, err
	}

	down := !c.State.Running || c.State.Restarting
	return c, down && c.State.Error != "" && hasRestartPolicy(c), nil
}

// mayLackNetwork reports whether a container could start without one of its networks, and so without its access rules.
// If the driver fails at the last step, recent versions of Docker remove the network from the container's settings.
func mayLackNetwork(c container.InspectResponse) bool {
	return strings.Contains(c.State.Error, "NetworkDriver.Join")
}

// waitsFor reports whether a container has failed to start because another container, whose namespace it shares or
// to which it has a link, was not running.
func waitsFor(c, other container.InspectResponse) bool {
	if !strings.Contains(c.State.Error, "running") { // the rest of the wording depends on Docker's version
		return false
	}
	config := c.HostConfig
	refs := []string{config.NetworkMode.ConnectedContainer(), config.PidMode.Container(), config.IpcMode.Container()}
	for _, link := range config.Links {
		target, _, _ := strings.Cut(link, ":")
		refs = append(refs, target)
	}
	return slices.ContainsFunc(refs, func(ref string) bool {
		return ref != "" && (other.Name == "/"+strings.TrimPrefix(ref, "/") || strings.HasPrefix(other.ID, ref))
	})
}

func nameOf(c container.InspectResponse) string { return strings.TrimPrefix(c.Name, "/") }
