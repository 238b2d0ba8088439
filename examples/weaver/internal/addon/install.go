package addon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/containernetworking/cni/pkg/invoke"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
	"github.com/overweave/overweave/internal/format/atomicfile"
)

// The manifest mounts the host's CNI directories at these paths below [Config.Host], wherever they
// are on the host.
const (
	pluginDir = "opt/cni/bin"
	configDir = "etc/cni/net.d"
)

const probeTimeout = 5 * time.Second

// Install installs the CNI plugin and its configuration on a host, and a loopback plugin if the
// host lacks it. It keeps a configuration that has been edited or that Weave Net wrote. A new
// configuration is limited to CNI 0.3.0, which Weave Net accepts too.
func Install(host string, noHairpin bool) error {
	if err := installPlugin(host); err != nil {
		return err
	}
	_, err := (&installer{host: host, hairpin: !noHairpin}).refresh(context.Background())
	return err
}

// installPlugin installs this program, and links the names of Weave Net's plugins to it. Weave Net's
// plugin itself stays, for the way back.
func installPlugin(host string) error {
	dir := filepath.Join(host, pluginDir)
	err := errors.Join(os.MkdirAll(dir, 0o755), os.MkdirAll(filepath.Join(host, configDir), 0o755))
	if err == nil {
		err = copySelf(filepath.Join(dir, "weaver"))
	}
	link := func(path string) error { return os.Symlink("weaver", path) }
	if err == nil {
		err = atomicfile.Replace(filepath.Join(dir, cni.Name), link)
	}

	// Weave Net's IPAM plugin allocates through the TCP port, on which the add-on accepts no changes.
	if _, missing := os.Lstat(filepath.Join(dir, cni.IPAMName)); err == nil && missing == nil {
		err = atomicfile.Replace(filepath.Join(dir, cni.IPAMName), link)
	}

	if err != nil {
		return fmt.Errorf("install CNI plugin: %w; if the directory is read-only, choose another with `weaver cluster manifest --cni-bin-dir`", err)
	}
	return nil
}

func copySelf(to string) error {
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer self.Close()
	return atomicfile.Replace(to, func(path string) error {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o755)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, self)
		return errors.Join(err, f.Close())
	})
}

// installer keeps the CNI configuration in step with the plugins on the host.
type installer struct {
	host      string
	hairpin   bool
	negotiate bool                // offer the CNI versions that all plugins support
	probed    map[string][]string // supported versions, by a plugin's name, size and time
}

// refresh updates the files, and returns warnings for the operator.
func (in *installer) refresh(ctx context.Context) (warnings []string, err error) {
	// Plugins may be symbolic links that resolve only on the host, so they are not followed here.
	dir := filepath.Join(in.host, pluginDir)
	if _, err := os.Lstat(filepath.Join(dir, cninode.LoopbackName)); err != nil {
		// Every pod needs this plugin, so it is a copy. A link would break if "weaver" were removed.
		if err := copySelf(filepath.Join(dir, cninode.LoopbackName)); err != nil {
			return nil, fmt.Errorf("install CNI plugin %s: %w", cninode.LoopbackName, err)
		}
	}
	var chained, versions []string
	if in.negotiate {
		versions = slices.Clone(cniVersions)
	}
	for _, name := range []string{"portmap", "bandwidth"} {
		info, err := os.Lstat(filepath.Join(dir, name))
		if err != nil {
			continue
		}
		chained = append(chained, name)
		versions = slices.DeleteFunc(versions, func(v string) bool { return !slices.Contains(in.supported(ctx, info), v) })
	}
	if err := ctx.Err(); err != nil { // the probes were cut short
		return nil, err
	}
	path := filepath.Join(in.host, configDir, cni.ConfigFile)
	have, err := readConflist(path)
	if err != nil {
		return nil, err
	}
	fromWeaveNet, hasPortmap := have.checksum() == weaveNetConflist(in.hairpin).checksum(), slices.Contains(chained, "portmap")
	switch {
	case have != nil && !have.generated(in.hairpin):
		warnings = append(warnings, cni.ConfigFile+" has been edited and is not kept up to date; delete it to have it generated again")
	case fromWeaveNet && !in.negotiate: // only the images have changed, and they may be changed back
	case fromWeaveNet && !hasPortmap:
		// Runtimes can search several directories, so portmap may work although it is not here.
		warnings = append(warnings, "Weave Net's "+cni.ConfigFile+" is kept because it uses portmap, which is not in the add-on's plugin directory; "+
			"if pods do not start, install portmap or delete the file")
	default:
		if !hasPortmap {
			warnings = append(warnings, "hostPort has no effect because the CNI plugin portmap is missing; install the standard CNI plugins on this node")
		}
		err = have.replace(path, newConflist(in.hairpin, chained, versions))
	}
	if other := preferred(in.host); other != "" {
		warnings = append(warnings, "the CNI configuration "+other+" takes precedence; remove it unless it delegates to this plugin")
	}
	return warnings, err
}

// supported returns the CNI versions of a plugin. A dynamically linked plugin cannot run in the
// add-on's container, and is assumed to support only the base version.
func (in *installer) supported(ctx context.Context, plugin os.FileInfo) []string {
	key := fmt.Sprint(plugin.Name(), plugin.Size(), plugin.ModTime())
	if versions, found := in.probed[key]; found {
		return versions
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	info, err := invoke.GetVersionInfo(ctx, filepath.Join(in.host, pluginDir, plugin.Name()), nil)
	versions := []string{baseVersion}
	if err == nil {
		versions = info.SupportedVersions()
	}
	if ctx.Err() == nil {
		in.probed[key] = versions
	}
	return versions
}

// preferred returns the name of the CNI configuration that runtimes use instead of ours, or "".
// Runtimes take the first file by name.
func preferred(host string) string {
	files, _ := os.ReadDir(filepath.Join(host, configDir)) // sorted
	i := slices.IndexFunc(files, func(f os.DirEntry) bool {
		return slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(f.Name()))
	})
	if i < 0 || files[i].Name() == cni.ConfigFile {
		return ""
	}
	return files[i].Name()
}

// DowngradeCNI removes the CNI versions that Weave Net's plugin refuses from the host's
// configuration, and the bandwidth plugin unless the file has been edited. It fails if that may be
// necessary but the configuration is not mounted.
func (e Environment) DowngradeCNI() error {
	dir := filepath.Join(e.Host, configDir)
	if _, err := os.Stat(dir); err != nil {
		if _, never := os.Stat(cninode.StampPath(e.Control)); never != nil {
			return nil // no add-on that negotiates versions has run here
		}
		return fmt.Errorf("rewrite the CNI configuration: %w; mount the host's directory in this container", err)
	}
	path := filepath.Join(dir, cni.ConfigFile)
	c, err := readConflist(path)
	if err != nil {
		return err
	}
	before := c.checksum()
	delete(c, versionsKey)
	if c[checksumKey] == before {
		// The bandwidth plugin needs the host's veth, which Weave Net omits from its result. Pods
		// with bandwidth annotations would not start.
		plugins, _ := c["plugins"].([]any)
		c["plugins"] = slices.DeleteFunc(plugins, func(p any) bool {
			plugin, _ := p.(map[string]any)
			return plugin["type"] == "bandwidth"
		})
		c[checksumKey] = c.checksum()
	}
	if c.checksum() == before {
		return nil
	}
	return c.write(path)
}
