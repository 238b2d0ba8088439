package docker

import (
	"context"
	"fmt"
	"regexp"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"
)

// reportStopped passes on a container that has changed while it was not running. It ignores the empty
// description of a removed container.
func (w *Watcher) reportStopped(c container.InspectResponse) {
	if c.ID != "" {
		w.Networks.StoppedContainerChanged(c)
	}
}

// reportEvent passes on the event of a container.
func (w *Watcher) reportEvent(m events.Message) {
	if m.Type == events.ContainerEventType {
		w.Networks.ContainerEvent(m.Actor.ID, m.Action)
	}
}

// ContainerOf returns the container that has an endpoint on a network. Like [Watcher.RouteLabels], it works while Docker
// is starting that container and waits for the network driver.
func (w *Watcher) ContainerOf(ctx context.Context, network, endpoint string) (c container.Summary, err error) {
	n, err := inspectNetwork(ctx, w.API(), network)
	if err != nil {
		return c, err
	}
	for _, e := range n.Containers {
		if e.EndpointID != endpoint {
			continue
		}
		named := client.Filters{}.Add("name", "^/"+regexp.QuoteMeta(e.Name)+"$")
		found, err := w.API().ContainerList(ctx, client.ContainerListOptions{All: true, Filters: named})
		if err != nil {
			return c, err
		}
		if len(found.Items) == 1 {
			return found.Items[0], nil
		}
	}
	return c, fmt.Errorf("no container has the endpoint %.12s", endpoint)
}

// reportDataRoot passes Docker's data directory to Config.Networks.
func (w *Watcher) reportDataRoot(ctx context.Context) error {
	engine, err := w.API().Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	return w.Networks.SetDataRoot(engine.Info.DockerRootDir)
}
