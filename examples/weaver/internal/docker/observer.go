package docker

import (
	"context"
	"fmt"
	"regexp"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"
)

// containerObserver is the optional part of Config.Networks that follows the labels for access rules.
type containerObserver interface {
	// ContainersListed is called with all containers whenever the watcher has connected to the engine.
	ContainersListed([]container.Summary)
	ContainerCreated(labels map[string]string)
	// ContainerRunning is called at least once for each running container, after the watcher has tried to connect it.
	ContainerRunning(context.Context, container.InspectResponse)
	ContainerRemoved(id string)
}

// stoppedObserver is the optional part of Config.Networks that follows the restart policies of stopped containers.
type stoppedObserver interface {
	StoppedContainerChanged(container.InspectResponse)
}

type noObserver struct{}

func (noObserver) ContainersListed([]container.Summary)                        {}
func (noObserver) ContainerCreated(map[string]string)                          {}
func (noObserver) ContainerRunning(context.Context, container.InspectResponse) {}
func (noObserver) ContainerRemoved(string)                                     {}

func (w *Watcher) observer() containerObserver {
	if observer, ok := w.Networks.(containerObserver); ok {
		return observer
	}
	return noObserver{}
}

// reportStopped passes a container that has changed while it was not running to Config.Networks, if that has
// a method for it. It ignores the empty description of a removed container.
func (w *Watcher) reportStopped(c container.InspectResponse) {
	observer, ok := w.Networks.(stoppedObserver)
	if ok && c.ID != "" {
		observer.StoppedContainerChanged(c)
	}
}

// reportEvent passes the event of a container to Config.Networks, if that has a method for it.
func (w *Watcher) reportEvent(m events.Message) {
	observer, ok := w.Networks.(interface{ ContainerEvent(string, events.Action) })
	if ok && m.Type == events.ContainerEventType {
		observer.ContainerEvent(m.Actor.ID, m.Action)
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

// reportDataRoot passes Docker's data directory to Config.Networks, if that has a method for it.
func (w *Watcher) reportDataRoot(ctx context.Context) error {
	observer, ok := w.Networks.(interface{ SetDataRoot(dir string) error })
	if !ok {
		return nil
	}
	engine, err := w.API().Info(ctx, client.InfoOptions{})
	if err != nil {
		return err
	}
	return observer.SetDataRoot(engine.Info.DockerRootDir)
}
