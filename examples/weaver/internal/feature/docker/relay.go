package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	engine "github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/core"
)

// RelayCommand is the command of this program that runs a [plugin.Relay].
const RelayCommand = "docker-plugin"

// startRelay starts the relay in the background, where it outlives the daemon.
func startRelay(r plugin.Relay) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, RelayCommand, "--background", "--plugin-mesh-socket", r.Socket, "--http-addr", r.Control)
	cmd.Dir = "/"
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "WEAVE_PASSWORD=") {
			cmd.Env = append(cmd.Env, v)
		}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// Reset removes the Docker network of a stopped daemon, and stops the relay unless another network
// needs it.
func Reset(c Config, daemon core.Config) error {
	_, err := engine.Retire(context.Background(), c.API, relayOf(c, daemon))
	if errors.Is(err, engine.ErrNotRetired) {
		daemon.Log.Warn(err.Error())
		return nil
	}
	return err
}

// Downgrade stops the relay of a stopped daemon, so that Docker connects to Weave Net's plugin
// instead. Docker's networks stay, because Weave Net takes them over.
func Downgrade(c Config, daemon core.Config) error {
	return relayOf(c, daemon).End(context.Background())
}

func relayOf(c Config, daemon core.Config) plugin.Relay {
	return plugin.Relay{Socket: cmp.Or(c.PluginSocket, DefaultPluginSocket), Control: daemon.HTTPAddr}
}
