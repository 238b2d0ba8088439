package addon

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/examples/weaver/cni"
	"github.com/overweave/overweave/examples/weaver/file"
)

const (
	pluginDir = "opt/cni/bin"
	configDir = "etc/cni/net.d"
)

// Install installs the CNI plugin on a host, and creates the CNI configuration if it is missing.
// The host can run pods afterwards.
func Install(host string, noHairpin bool) error {
	if err := installPlugin(host); err != nil {
		return err
	}
	dir := filepath.Join(host, configDir)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return cni.WriteConfig(dir, filepath.Join(host, pluginDir), map[string]any{"hairpinMode": !noHairpin})
}

// installPlugin copies this program to the folder of a host with CNI plugins, and links the name of Weave Net's plugin to it. That
// plugin itself stays, for the way back.
func installPlugin(host string) error {
	dir := filepath.Join(host, pluginDir)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer self.Close()
	err = file.Replace(filepath.Join(dir, "weaver"), func(path string) error {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o755)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, self)
		return errors.Join(err, f.Close())
	})
	if err == nil {
		err = file.Replace(filepath.Join(dir, cni.Name), func(path string) error { return os.Symlink("weaver", path) })
	}
	if err != nil {
		return fmt.Errorf("CNI plugin: %w", err)
	}
	return nil
}

// preferred returns the name of the CNI configuration that runtimes use instead of ours: they take the first one by name. It returns
// "" if that is ours.
func preferred(host string) string {
	files, _ := os.ReadDir(filepath.Join(host, configDir)) // sorted; Install has just written to it
	i := slices.IndexFunc(files, func(f os.DirEntry) bool {
		return slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(f.Name()))
	})
	if i < 0 || files[i].Name() == cni.ConfigFile {
		return ""
	}
	return files[i].Name()
}
