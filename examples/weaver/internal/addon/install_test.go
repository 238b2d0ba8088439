package addon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/containernetworking/cni/libcni"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
)

// testHost is a host's file system with a loopback plugin.
type testHost struct {
	*installer
	t      *testing.T
	config string
}

func newTestHost(t *testing.T) testHost {
	h := testHost{t: t, installer: &installer{host: t.TempDir(), hairpin: true, negotiate: true, probed: map[string][]string{}}}
	h.config = filepath.Join(h.host, configDir, cni.ConfigFile)
	for _, dir := range []string{pluginDir, configDir} {
		require.NoError(t, os.MkdirAll(filepath.Join(h.host, dir), 0o755))
	}
	h.addPlugin("loopback", "")
	return h
}

func (h testHost) addPlugin(name, versions string) {
	script := "#!/bin/sh\necho '{\"cniVersion\":\"1.0.0\",\"supportedVersions\":[" + versions + "]}'\n"
	require.NoError(h.t, os.WriteFile(filepath.Join(h.host, pluginDir, name), []byte(script), 0o755))
}

func (h testHost) warnings() string {
	warnings, err := h.refresh(h.t.Context())
	require.NoError(h.t, err)
	return strings.Join(warnings, "\n")
}

// load reads the configuration with the library that containerd and CRI-O use.
func (h testHost) load() *libcni.NetworkConfigList {
	list, err := libcni.ConfListFromFile(h.config)
	require.NoError(h.t, err)
	return list
}

func TestInstall(t *testing.T) {
	host := t.TempDir()
	dir := filepath.Join(host, pluginDir)
	require.NoError(t, os.MkdirAll(dir, 0o755))
	names := []string{cni.Name, cni.IPAMName}
	for _, name := range names {
		require.NoError(t, os.Symlink("weave-plugin-2.8.1", filepath.Join(dir, name)))
	}

	require.NoError(t, Install(host, false))
	for _, name := range names {
		target, err := os.Readlink(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, "weaver", target, name)
	}
	require.FileExists(t, filepath.Join(dir, "loopback"))
	require.Equal(t, "0.3.0", testHost{t: t, config: filepath.Join(host, configDir, cni.ConfigFile)}.load().CNIVersion)
	for _, f := range []struct{ name, preferred string }{{"00-notes.txt", ""}, {"99-loopback.conf", ""}, {"10-calico.conflist", "10-calico.conflist"}} {
		require.NoError(t, os.WriteFile(filepath.Join(host, configDir, f.name), nil, 0o644))
		require.Equal(t, f.preferred, preferred(host), f.name)
	}
}

func TestConfigFollowsPlugins(t *testing.T) {
	h := newTestHost(t)
	require.Contains(t, h.warnings(), "portmap is missing")
	require.Equal(t, "1.1.0", h.load().CNIVersion)

	h.addPlugin("portmap", `"0.3.0","0.4.0","1.0.0"`)
	require.Empty(t, h.warnings())
	require.Len(t, h.load().Plugins, 2)
	require.Equal(t, "1.0.0", h.load().CNIVersion)

	require.NoError(t, os.Symlink("/only/on/the/host", filepath.Join(h.host, pluginDir, "bandwidth")))
	require.Empty(t, h.warnings())
	require.Len(t, h.load().Plugins, 3)
	require.Equal(t, "0.3.0", h.load().CNIVersion, "the versions of this plugin are unknown")
}

const weaveNet = `{"cniVersion":"0.3.0","name":"weave","plugins":[{"name":"weave","type":"weave-net","hairpinMode":true},
	{"type":"portmap","capabilities":{"portMappings":true},"snat":true}]}`

func TestWeaveNetConfigStays(t *testing.T) {
	h := newTestHost(t)
	require.NoError(t, os.WriteFile(h.config, []byte(weaveNet), 0o644))
	require.Contains(t, h.warnings(), "is kept")
	require.Len(t, h.load().Plugins, 2, "the runtime may find portmap in another directory")

	h.addPlugin("portmap", `"0.3.0"`)
	h.addPlugin("bandwidth", `"0.3.0"`)
	h.negotiate = false
	require.Empty(t, h.warnings())
	require.Len(t, h.load().Plugins, 2, "Weave Net cannot be chained with bandwidth")

	h.negotiate = true
	require.Empty(t, h.warnings())
	require.Len(t, h.load().Plugins, 3)
	require.NoError(t, Environment{Host: h.host}.DowngradeCNI())
	require.Len(t, h.load().Plugins, 2)
	require.Empty(t, h.warnings())
}

func TestEditedConfigStays(t *testing.T) {
	h := newTestHost(t)
	h.addPlugin("portmap", `"0.3.0"`)
	h.warnings()
	ours, err := os.ReadFile(h.config)
	require.NoError(t, err)
	const released = `{"cniVersion":"0.3.0","name":"weave","plugins":[{"hairpinMode":true,"type":"weave-net"},{"capabilities":{"portMappings":true},"type":"portmap"}]}`
	for text, edited := range map[string]bool{
		"": false, released: false, weaveNet: false, strings.Replace(released, "0.3.0", "1.0.0", 1): false,
		"not JSON": true, strings.Replace(released, "true", "false", 1): true, strings.Replace(string(ours), "true", "false", 1): true,
	} {
		require.NoError(t, os.WriteFile(h.config, []byte(text), 0o644))
		require.Equal(t, edited, strings.Contains(h.warnings(), "has been edited"), text)
		if !edited {
			text = string(ours)
		}
		now, err := os.ReadFile(h.config)
		require.NoError(t, err)
		require.Equal(t, text, string(now))
	}
}

// TestConfigOfRelease08 checks that the file of release 0.8 gains the capability "mac".
func TestConfigOfRelease08(t *testing.T) {
	const released = `{"cniVersion":"0.3.0","cniVersions":["0.3.0","0.3.1","0.4.0","1.0.0","1.1.0"],"name":"weave",` +
		`"plugins":[{"hairpinMode":true,"type":"weave-net"}],"weaverChecksum":"c7ec346000cdcd48b92aeb542cc188f1"}`
	h := newTestHost(t)
	require.NoError(t, os.WriteFile(h.config, []byte(released), 0o644))

	require.NotContains(t, h.warnings(), "has been edited")
	require.True(t, h.load().Plugins[0].Network.Capabilities["mac"])
}

func TestDowngradeCNI(t *testing.T) {
	h := newTestHost(t)
	h.warnings()
	env := Environment{Host: h.host, Control: filepath.Join(t.TempDir(), control)}
	require.NoError(t, env.DowngradeCNI())
	require.Equal(t, "0.3.0", h.load().CNIVersion)
	h.warnings()
	require.Equal(t, "1.1.0", h.load().CNIVersion, "the file still counts as ours")

	env.Host = "/not/mounted"
	require.NoError(t, env.DowngradeCNI())
	require.NoError(t, cninode.TouchStamp(env.Control))
	require.ErrorContains(t, env.DowngradeCNI(), "mount the host's directory")
}
