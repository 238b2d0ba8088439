package docker

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/internal/format/input"
)

// serviceLabel is the container label that names the service of which the container is a backend.
const serviceLabel = accesslabel.Service

// serviceOf returns the service of which a container is a backend, or "".
//
// `docker compose run` starts a one-off container with the labels of a Compose service. Compose keeps
// connections away from that container by leaving out the service's alias, unless it gets --use-aliases.
func serviceOf(c container.InspectResponse) string {
	labels := c.Config.Labels
	wanted := !strings.EqualFold(labels["com.docker.compose.oneoff"], "true")
	for _, n := range c.NetworkSettings.Networks {
		wanted = wanted || slices.Contains(n.Aliases, labels["com.docker.compose.service"])
	}
	if !wanted {
		return ""
	}
	return input.Trim(labels[serviceLabel])
}

// requestedService is like serviceOf, but ignores a label that comes from the container's image. Any image could
// otherwise receive the connections to a service, and pass the access rules that name it.
func (w *Watcher) requestedService(ctx context.Context, c container.InspectResponse) (string, error) {
	service := serviceOf(c)
	if service == "" || c.Image == "" {
		return service, nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	image, err := w.API().ImageInspect(ctx, c.Image)
	if errdefs.IsNotFound(err) { // only an operator can remove the image of a running container
		return service, nil
	}
	if err != nil {
		return "", fmt.Errorf("inspect image %s: %w", c.Image, err)
	}

	// Docker merges the labels, so only another value shows that the user has set the label.
	if image.Config == nil || image.Config.Labels[serviceLabel] != c.Config.Labels[serviceLabel] {
		return service, nil
	}
	warning := fmt.Sprintf("the label %s=%q of container %s has no effect, because its image has that label; "+
		"move the label from the image to the container, or give the container the same name in other letter case", serviceLabel, service, describe(c).Name)
	w.updateStatus(c.ID, func(s *status) { s.warning = warning })
	return "", nil
}

// Services is told about the containers that are backends of services.
type Services interface {
	// SetStatus is called when a container starts, changes its health or stops. service is the value of
	// its label "overweave.service". An empty value must leave the container's service unchanged.
	SetStatus(ctx context.Context, container, service string, health api.Health) error
	// Share makes a container with `--network container:NAME` a backend in that namespace, and reports
	// whether the namespace is attached.
	Share(ctx context.Context, netns string, sharer api.Sharer) (found bool, err error)
	// Sharers returns the IDs of those containers, including the containers from the daemon's previous run.
	Sharers() []string
}

// share makes a container without a network namespace of its own a backend, or warns that this is impossible.
func (w *Watcher) share(ctx context.Context, c container.InspectResponse, service string, health api.Health) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	self := describe(c)
	found, err := w.Services.Share(ctx, self.NetNS, api.Sharer{Container: c.ID, Service: service, Health: health})
	if errors.Is(err, fs.ErrNotExist) {
		return errEnded
	}
	warning := ""
	if !found {
		warning = fmt.Sprintf("the label %s=%s of container %s has no effect, because the network namespace that it shares is not on the overlay",
			serviceLabel, service, self.Name)
	}
	w.updateStatus(c.ID, func(s *status) {
		if warning != "" && s.warning == "" {
			w.Log.Warn("service label ignored: the shared network namespace is not on the overlay", "container", self.Name, "label", serviceLabel+"="+service)
		}
		s.warning = warning
	})
	return err
}

// followSharers updates the backends in shared namespaces, one of which may have got another endpoint.
func (w *Watcher) followSharers(ctx context.Context, work *sync.WaitGroup) {
	var ids []string
	w.mu.Lock()
	for id, s := range w.statuses {
		if s.shares {
			ids = append(ids, id)
		}
	}
	w.mu.Unlock()
	for _, id := range ids {
		w.follow(ctx, work, id, news{})
	}
}

// dropSharers removes the backends in shared namespaces that exited while the watcher was disconnected.
// They have no interface of their own, whose loss would reveal that.
func (w *Watcher) dropSharers(ctx context.Context, work *sync.WaitGroup, running map[string]bool) {
	for _, id := range w.Services.Sharers() {
		if !running[id] {
			w.follow(ctx, work, id, news{ending: api.Exited})
		}
	}
}
