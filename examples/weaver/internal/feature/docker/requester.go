package docker

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Before version 29, Docker does not say for which container it requests an address. This file finds the
// container by elimination. If more than one container is possible, the request gets an unused address,
// because a wrong guess would send one container's clients to another container.

const (
	// quietTime is how long Docker must leave a request unanswered for its container to count as starting.
	// An ordinary inspection takes a few milliseconds.
	quietTime = 200 * time.Millisecond
	// maxCandidates limits the concurrent requests to Docker.
	maxCandidates = 256
)

// requester returns the name of the container that is requesting an address in a subnet, or "". vacant are the
// subnet's leases whose addresses no endpoint has.
func (n *network) requester(ctx context.Context, subnet netip.Prefix, vacant []lease) string {
	vacant = slices.DeleteFunc(slices.Clone(vacant), func(l lease) bool { return l.Name == "" })
	if len(vacant) == 0 || n.watcher == nil {
		return ""
	}
	// While Docker starts, it answers no requests, and starts only containers with a restart policy.
	restarting := slices.DeleteFunc(slices.Clone(vacant), func(l lease) bool { return !l.Restarts })
	dockerStarts := n.watcher.Connected().IsZero()
	if dockerStarts && len(restarting) != 1 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, n.patience())
	defer cancel()
	docker := n.watcher.API()
	states := dockerclient.Filters{}.Add("status", string(container.StateCreated), string(container.StateExited), string(container.StateRestarting))
	stopped, err := docker.ContainerList(ctx, dockerclient.ContainerListOptions{All: true, Filters: states})
	if err != nil {
		if dockerStarts {
			return restarting[0].Name
		}
		return ""
	}
	networks := n.known.of(api.Attachment{Network: n.NameOf(subnet), Addresses: []netip.Prefix{subnet}})
	var candidates []string
	for _, c := range stopped.Items {
		if slices.ContainsFunc(networks, func(d dockerNetwork) bool { return d.has(c) }) {
			candidates = append(candidates, containerName(c))
		}
	}
	if len(candidates) > maxCandidates || !slices.ContainsFunc(vacant, func(l lease) bool { return slices.Contains(candidates, l.Name) }) {
		return ""
	}
	return soleLocked(ctx, candidates, func(ctx context.Context, name string) {
		_, _ = docker.ContainerInspect(ctx, name, dockerclient.ContainerInspectOptions{}) // any response will do
	})
}

// containerName returns a container's own name. Its other names are aliases of links, as in /web/db.
func containerName(c container.Summary) string {
	for _, name := range c.Names {
		name = strings.TrimPrefix(name, "/")
		if !strings.Contains(name, "/") {
			return name
		}
	}
	return c.ID
}

// soleLocked returns the only container for which inspect does not return, or "". Docker locks a container while it
// starts, and an inspection waits for that lock.
func soleLocked(ctx context.Context, names []string, inspect func(ctx context.Context, name string)) string {
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answered := make(chan string, len(names))
	for _, name := range names {
		requests.Go(func() {
			inspect(ctx, name)
			answered <- name
		})
	}
	for pending := slices.Clone(names); len(pending) > 0; {
		select {
		case name := <-answered:
			pending = slices.DeleteFunc(pending, func(other string) bool { return other == name })
		case <-time.After(quietTime):
			if len(pending) > 1 {
				return ""
			}
			return pending[0]
		}
	}
	return ""
}
