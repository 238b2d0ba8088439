package docker

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/moby/moby/client"
)

// errStopped means that an operator has stopped the engine.
var errStopped = errors.New("docker.service is stopped")

// ErrNotRetired is returned by [Retire] if it needs an engine that an operator has stopped.
var ErrNotRetired = fmt.Errorf("%w: the network %s and the plugin relay remain; to remove them, start Docker and run this command again",
	errStopped, DefaultNetwork)

// stopped reports whether a connection would start an engine that was stopped: systemd listens at its socket, and starts it for any client.
func stopped(ctx context.Context, api *client.Client) bool {
	if api.DaemonHost() != client.DefaultDockerHost {
		return false
	}
	out, _ := exec.CommandContext(ctx, "systemctl", "is-active", "docker.socket", "docker.service").Output() // it fails if one is not
	states := strings.Fields(string(out))
	return len(states) == 2 && states[0] == "active" && slices.Contains([]string{"deactivating", "inactive", "failed"}, states[1])
}
