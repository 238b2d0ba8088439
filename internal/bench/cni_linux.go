package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/overweave/overweave/internal/lab"
)

// A cniPlugin is a CNI plugin on a host.
type cniPlugin struct {
	host   *lab.Host
	path   string
	config string // the members of the configuration's JSON object
}

// referenceConfig returns the configuration for the reference plugins bridge and host-local, which keep their state in dir.
func referenceConfig(dir string) string {
	return fmt.Sprintf(`"cniVersion": "1.0.0", "name": "baseline", "type": "bridge",
		"ipam": {"type": "host-local", "subnet": "10.88.0.0/16", "dataDir": %q}`, filepath.Join(dir, "cni"))
}

// command returns a CNI command for a container. more has further members of the configuration, after a comma.
func (p cniPlugin) command(ctx context.Context, verb string, container *lab.Namespace, more string) *lab.Cmd {
	cmd := p.host.Command(ctx, p.path)
	cmd.Stdin = strings.NewReader("{" + p.config + more + "}")
	cmd.Env = append(os.Environ(),
		"CNI_COMMAND="+verb, "CNI_CONTAINERID="+container.Name(), "CNI_NETNS="+container.Path(), "CNI_IFNAME=eth0", "CNI_PATH="+filepath.Dir(p.path))
	return cmd
}

// call runs a CNI command, and discards its result. The effort includes the plugins that the plugin calls.
func (p cniPlugin) call(ctx context.Context, verb string, container *lab.Namespace) (effort, error) {
	done, err := runTimed(p.command(ctx, verb, container, ""))
	if err != nil {
		return done, fmt.Errorf("CNI %s: %w", verb, err)
	}
	return done, nil
}
