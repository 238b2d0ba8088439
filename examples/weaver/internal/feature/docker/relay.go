package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/fdkeeper"
	"github.com/overweave/overweave/fastdp/handover"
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

// fetchSockets returns the file in which the relay keeps the sockets of the previous run, or nil. Call it before an
// upgrade replaces the relay. It ends a relay that cannot keep files, because builds without a version all look alike.
func fetchSockets(s *core.Startup, r plugin.Relay) (*os.File, error) {
	file, err := fdkeeper.Fetch(r.Socket)
	if err != nil {
		return nil, r.End(context.Background())
	}
	if file != nil {
		s.OnClose(file.Close)
	}
	return file, nil
}

// keepSockets returns the store for the sockets of the containers' DNS relays, with the sockets of the previous run.
// The plugin's relay process holds the store while the daemon is down, with or without a service manager. file is
// the result of fetchSockets. If the relay cannot hold a store, the result is nil.
func keepSockets(s Daemon, socket string, file *os.File) *handover.Store {
	store, err := depositStore(s, socket, file)
	if err != nil {
		s.Log().Warn("DNS queries of containers will be dropped during a restart", "err", err)
	}
	return store
}

func depositStore(s Daemon, socket string, file *os.File) (_ *handover.Store, err error) {
	if file == nil {
		file, err = handover.New()
		if err != nil {
			return nil, err
		}
		s.OnClose(file.Close)
	}
	deposit, err := fdkeeper.Deposit(socket, file)
	if err != nil {
		return nil, err
	}
	s.OnClose(deposit.Close)
	store, err := handover.Load(file, s.Log())
	if err != nil {
		return nil, err
	}
	s.OnClose(store.Close)
	return store, nil
}

// abandonResolvers gives the containers of a stopped daemon back to Docker's DNS server at once.
func abandonResolvers(r plugin.Relay, log *slog.Logger) {
	file, _ := fdkeeper.Fetch(r.Socket) // without the relay, the leases end by themselves
	if file == nil {
		return
	}
	defer file.Close()
	store, err := handover.Load(file, log)
	if err == nil {
		defer store.Close()
		err = dnsrelay.Abandon(store)
	}
	if err != nil {
		log.Warn("containers cannot resolve names for a moment", "for", dnsrelay.Lease, "err", err)
	}
}

// Reset removes the Docker network of a stopped daemon, and stops the relay unless another network
// needs it.
func Reset(c Config, daemon core.Config) error {
	abandonResolvers(relayOf(c, daemon), daemon.Log)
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
	abandonResolvers(relayOf(c, daemon), daemon.Log)
	return relayOf(c, daemon).End(context.Background())
}

func relayOf(c Config, daemon core.Config) plugin.Relay {
	return plugin.Relay{Socket: cmp.Or(c.PluginSocket, DefaultPluginSocket), Control: daemon.HTTPAddr}
}
