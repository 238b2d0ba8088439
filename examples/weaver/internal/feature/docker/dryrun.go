package docker

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// dryRun returns the errors that the plugin and the proxy would fail with, without starting them.
func (f *Feature) dryRun(s *core.Startup) error {
	if f.cfg.Plugin {
		if err := listeners.CheckDirectory(f.cfg.PluginSocket); err != nil {
			return fmt.Errorf("--plugin-mesh-socket: %w", err)
		}
	}
	if !f.cfg.Proxy {
		return nil
	}

	if err := wait.CheckStatic(); err != nil {
		return fmt.Errorf("--proxy: %w", err)
	}

	client, err := engine.Dial(f.cfg.API)
	if err != nil {
		return err
	}
	defer client.Close()
	upstream := client.DaemonHost()

	addresses, _, err := f.cfg.proxyListeners(upstream)
	if err != nil {
		return err
	}
	for _, address := range addresses {
		if err := planProxyAddress(s, address, upstream); err != nil {
			return err
		}
	}
	return nil
}

func planProxyAddress(s *core.Startup, address, upstream string) error {
	if isTCP(address) {
		_, err := s.Listen("-H", strings.TrimPrefix(address, "tcp://"), false)
		return err
	}

	path := strings.TrimPrefix(address, "unix://")
	if err := listeners.CheckProxySocket(path, strings.TrimPrefix(upstream, "unix://")); err != nil {
		return err
	}
	if err := listeners.CheckDirectory(path); err != nil {
		return fmt.Errorf("-H: %w", err)
	}
	return nil
}
