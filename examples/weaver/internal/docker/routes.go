package docker

import (
	"context"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/internal/format/input"
)

// routesLabel is the container label that selects the container's routes, like `weaver attach --routes`.
const routesLabel = accesslabel.Routes

func routesOf(labels map[string]string) string {
	return strings.ToLower(input.Trim(labels[routesLabel]))
}

// routesOfContainer tolerates a response without a configuration.
func routesOfContainer(c container.InspectResponse) string {
	if c.Config == nil {
		return ""
	}
	return routesOf(c.Config.Labels)
}

// RouteLabels returns the values of the label "overweave.routes": for the container with an endpoint, and for all
// containers. It works while Docker is starting that container and waits for the network driver. Inspecting the
// container would block at that time.
func (w *Watcher) RouteLabels(ctx context.Context, endpoint string) (own string, all []string, err error) {
	labelled, err := w.API().ContainerList(ctx, client.ContainerListOptions{All: true, Filters: client.Filters{}.Add("label", routesLabel)})
	if err != nil || len(labelled.Items) == 0 {
		return "", nil, err
	}
	byName := map[string]string{}
	for _, c := range labelled.Items {
		all = append(all, routesOf(c.Labels))
		for _, name := range c.Names {
			byName[strings.TrimPrefix(name, "/")] = routesOf(c.Labels)
		}
	}
	networks, err := w.ListNetworks(ctx)
	for _, summary := range networks {
		n, failed := inspectNetwork(ctx, w.API(), summary.ID)
		if failed != nil {
			err = failed // it matters only if no other network has the endpoint
		}
		for _, e := range n.Containers {
			if e.EndpointID == endpoint {
				return byName[e.Name], all, nil
			}
		}
	}
	return "", all, err
}
