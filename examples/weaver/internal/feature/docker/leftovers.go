package docker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/containerd/errdefs"
	moby "github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// ErrStopped means that Docker is installed, but cannot be asked.
var ErrStopped = errors.New("Docker is not running") //lint:ignore ST1005 Docker is a name

// engineTimeout is long, because Docker waits for a missing driver for 15 seconds in each call.
const engineTimeout = 2 * time.Minute

// DriverNetwork is a Docker network that needs the plugin.
type DriverNetwork struct {
	Name       string
	Containers []string // by name; stopped containers count, because they cannot start without the network

	id string
}

// String returns the name of the network, followed by its containers.
func (n DriverNetwork) String() string {
	if len(n.Containers) == 0 {
		return n.Name
	}
	return fmt.Sprintf("%s (containers: %s)", n.Name, strings.Join(n.Containers, " "))
}

// IsUnusedDefault reports whether n is the network that the daemon creates by itself, and has no containers.
func (n DriverNetwork) IsUnusedDefault() bool {
	return n.Name == engine.DefaultNetwork && len(n.Containers) == 0
}

// DriverNetworks returns the networks that need the plugin. It returns none on a host without Docker,
// and [ErrStopped] if an operator has stopped Docker, which a request would start again.
func DriverNetworks(ctx context.Context, c Config) ([]DriverNetwork, error) {
	ctx, cancel := context.WithTimeout(ctx, engineTimeout)
	defer cancel()

	docker, err := engine.Dial(c.API)
	if err != nil {
		return nil, err
	}
	defer docker.Close()

	if docker.DaemonHost() == moby.DefaultDockerHost {
		if unit, _ := systemdunit.Show(ctx, "docker.service"); unit.File != "" && !unit.Running {
			return nil, ErrStopped
		}
	}

	found, err := docker.NetworkList(ctx, moby.NetworkListOptions{Filters: moby.Filters{}.Add("driver", plugin.Name)})
	if moby.IsErrConnectionFailed(err) {
		_, missing := exec.LookPath("docker")
		if missing != nil && docker.DaemonHost() == moby.DefaultDockerHost {
			return nil, nil
		}
		return nil, ErrStopped
	}
	if err != nil {
		return nil, fmt.Errorf("list Docker networks: %w", err)
	}

	var list []DriverNetwork
	for _, n := range found.Items {
		names, err := containersOf(ctx, docker, n.ID, n.Name)
		if err != nil {
			return nil, fmt.Errorf("list the containers of the Docker network %s: %w", n.Name, err)
		}
		list = append(list, DriverNetwork{Name: n.Name, Containers: names, id: n.ID})
	}

	slices.SortFunc(list, func(a, b DriverNetwork) int { return strings.Compare(a.Name, b.Name) })
	return list, nil
}

// containersOf returns the names of a network's containers. A container that has never started knows
// its network only by name.
func containersOf(ctx context.Context, docker *moby.Client, id, name string) (names []string, err error) {
	filters := moby.Filters{}.Add("network", id, name)
	found, err := docker.ContainerList(ctx, moby.ContainerListOptions{All: true, Filters: filters})
	if err != nil {
		return nil, err
	}

	for _, c := range found.Items {
		label := c.ID
		if len(c.Names) > 0 {
			label = strings.TrimPrefix(c.Names[0], "/")
		}
		names = append(names, label)
	}

	slices.Sort(names)
	return names, nil
}

// RemoveDriver cleans up after a plugin that will not run again, and returns the networks that remain. It
// removes the default network unless containers use it. With all set, it removes the other unused networks too.
//
// The relay keeps running while networks remain, so that Docker can remove them and their containers.
// RemoveDriver does nothing if another program, such as Weave Net, provides the driver.
func RemoveDriver(ctx context.Context, c Config, daemon core.Config, all bool) (remaining []DriverNetwork, err error) {
	relay := relayOf(c, daemon)
	listens := isListening(relay.Socket)
	if listens && !isRunning(ctx, relay) {
		return nil, nil
	}

	networks, err := DriverNetworks(ctx, c)
	if err != nil {
		return nil, err
	}

	var unused []DriverNetwork
	for _, n := range networks {
		if n.IsUnusedDefault() || (all && len(n.Containers) == 0) {
			unused = append(unused, n)
		} else {
			remaining = append(remaining, n)
		}
	}

	// Docker asks the driver before it removes a network, and the relay has not survived a reboot.
	if len(unused) > 0 && !listens {
		stop := runRelay(ctx, relay)
		defer stop()
	}
	if err := removeNetworks(ctx, c, unused); err != nil {
		return remaining, err
	}

	if len(remaining) > 0 {
		return remaining, nil
	}
	return nil, relay.End(ctx)
}

// gatewayNetwork is the bridge network that Docker creates for the outside traffic of the plugin's containers.
const gatewayNetwork = "docker_gwbridge"

// RemoveGateway removes Docker's gateway network if it was created after the given time, and if neither
// a container nor a swarm uses it. Docker creates it again when it needs it.
func RemoveGateway(ctx context.Context, c Config, after time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, engineTimeout)
	defer cancel()

	docker, err := engine.Dial(c.API)
	if err != nil {
		return err
	}
	defer docker.Close()

	found, err := docker.NetworkInspect(ctx, gatewayNetwork, moby.NetworkInspectOptions{})
	if errdefs.IsNotFound(err) || moby.IsErrConnectionFailed(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("inspect the Docker network %s: %w", gatewayNetwork, err)
	}

	// A swarm keeps an endpoint for its ingress network there.
	n := found.Network
	if n.Created.Before(after) || len(n.Containers) > 0 {
		return nil
	}
	return removeNetworks(ctx, c, []DriverNetwork{{Name: n.Name, id: n.ID}})
}

func isListening(socket string) bool {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was written
	return true
}

// isRunning reports whether the program at the relay's socket is the relay of the same daemon.
func isRunning(ctx context.Context, r plugin.Relay) bool {
	var found plugin.Relay
	err := api.NewClient(r.Socket).Call(ctx, http.MethodGet, "/relay", nil, &found)
	return err == nil && found.Control == r.Control
}

// runRelay runs a relay in this process until stop is called.
func runRelay(ctx context.Context, r plugin.Relay) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = r.Run(ctx) // without the relay, Docker reports that it cannot find the driver
	}()

	return func() {
		cancel()
		<-done
	}
}

func removeNetworks(ctx context.Context, c Config, networks []DriverNetwork) error {
	ctx, cancel := context.WithTimeout(ctx, engineTimeout)
	defer cancel()

	docker, err := engine.Dial(c.API)
	if err != nil {
		return err
	}
	defer docker.Close()

	for _, n := range networks {
		if _, err := docker.NetworkRemove(ctx, n.id, moby.NetworkRemoveOptions{}); err != nil {
			return fmt.Errorf("remove the Docker network %s: %w", n.Name, err)
		}
	}
	return nil
}
