package weave

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/internal/format/atomicfile"
)

// The folders of CNI runtimes.
const (
	cniPlugins = "/opt/cni/bin"
	cniConfigs = "/etc/cni/net.d"
)

// setup installs the CNI plugin. There is nothing to download.
func (c *Command) setup(context.Context) error {
	plugins := cmp.Or(c.getenv("WEAVE_CNI_PLUGIN_DIR"), cniPlugins)
	return installCNI(plugins, cniConfigs, c.socket())
}

// installCNI links this program into the folder of plugins. It writes a configuration if runtimes look for one and there is none. socket
// is the daemon's control socket.
func installCNI(plugins, configs, socket string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(plugins, 0o755); err != nil {
		return err
	}
	for _, name := range []string{"weaver", cni.Name, cni.IPAMName} {
		path := filepath.Join(plugins, name)
		if path == program {
			continue
		}
		if err := atomicfile.Replace(path, func(path string) error { return os.Symlink(program, path) }); err != nil {
			return err
		}
	}
	err = cni.WriteConfig(configs, plugins, map[string]any{"socket": socket})
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}
