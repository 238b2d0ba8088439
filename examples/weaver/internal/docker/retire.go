package docker

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
)

// Retire cleans up after a daemon that will stay stopped. It removes [DefaultNetwork], unless
// containers still use it, in which case it returns their IDs. If no network uses the plugin any
// more, it also stops the relay.
//
// Retire does nothing if there is no relay or Docker is not running. It returns [ErrNotRetired] if
// an operator has stopped Docker, because connecting would start Docker again.
func Retire(ctx context.Context, host string, relay plugin.Relay) (busy []string, err error) {
	if _, err := os.Stat(relay.Socket); err != nil {
		return nil, nil
	}
	api, err := Dial(host)
	if err != nil {
		return nil, err
	}
	defer api.Close()
	if stopped(ctx, api) {
		return nil, ErrNotRetired
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	networks, err := listNetworks(ctx, api, "driver", plugin.Name)
	if client.IsErrConnectionFailed(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list Docker networks: %w", err)
	}
	left := len(networks)
	for _, n := range networks {
		if n.Name != DefaultNetwork {
			continue
		}
		// A container that has never started knows its network only by name.
		found, err := api.ContainerList(ctx, client.ContainerListOptions{All: true, Filters: client.Filters{}.Add("network", n.ID, n.Name)})
		if err != nil {
			return nil, err
		}
		for _, c := range found.Items { // also stopped ones: they could not start with another network of the same name
			busy = append(busy, c.ID)
		}
		if len(busy) > 0 {
			continue
		}
		if _, err := api.NetworkRemove(ctx, n.ID, client.NetworkRemoveOptions{}); err != nil {
			return nil, errors.Join(errors.New("the Docker network "+n.Name+" stays"), err)
		}
		left--
	}
	if left > 0 {
		return busy, nil
	}
	return busy, relay.End(ctx)
}
