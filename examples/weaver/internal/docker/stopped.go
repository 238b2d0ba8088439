package docker

import (
	"context"
	"errors"
	"fmt"

	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// errStopped means that an operator has stopped the engine.
var errStopped = errors.New("docker.service is stopped")

// ErrNotRetired is returned by [Retire] if it needs an engine that an operator has stopped.
var ErrNotRetired = fmt.Errorf("%w: the network %s and the plugin relay remain; to remove them, start Docker and run this command again",
	errStopped, DefaultNetwork)

// stopped reports whether a connection would start an engine that was stopped: systemd listens at its socket, and starts it for any client.
func stopped(ctx context.Context, api *client.Client) bool {
	return api.DaemonHost() == client.DefaultDockerHost && systemdunit.AwaitsActivation(ctx, "docker")
}
