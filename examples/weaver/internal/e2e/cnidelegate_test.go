//go:build linux

package e2e

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// hostLocal is a runtime whose network takes its addresses from the real IPAM plugin host-local.
type hostLocal struct {
	*runtime
	dir string
}

func (h *host) hostLocal(version string, ipam map[string]any) hostLocal {
	program := labtest.RequireTool(h.t, "host-local", "containernetworking-plugins")
	dir := labtest.TempDir(h.t)
	ipam["type"], ipam["dataDir"] = "host-local", dir
	r := h.runtime("pods", version, map[string]any{"ipam": ipam})
	r.Path = append(r.Path, filepath.Dir(program))
	return hostLocal{r, dir}
}

// leases returns the files in which host-local records its IPv4 addresses.
func (r hostLocal) leases() []string {
	files, err := filepath.Glob(filepath.Join(r.dir, "pods", "[0-9]*"))
	require.NoError(r.t, err)
	return files
}

// TestCNIHostLocal connects two hosts whose containers have addresses outside the daemons' range.
func TestCNIHostLocal(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := twoHosts(t)
	resolvConf := filepath.Join(labtest.TempDir(t), "resolv.conf")
	require.NoError(t, os.WriteFile(resolvConf, []byte("nameserver 10.88.0.53\n"), 0o644))
	onA := a.hostLocal("1.0.0", map[string]any{"subnet": "10.88.0.0/16", "rangeStart": "10.88.1.1", "resolvConf": resolvConf})
	onB := b.hostLocal("0.3.1", map[string]any{
		"subnet": "10.88.0.0/16", "rangeStart": "10.88.2.1",
		"routes": []map[string]string{{"dst": "10.99.0.0/16"}, {"dst": "10.98.0.0/16", "gw": "10.77.0.1"}},
	})
	c, d := a.container("c"), b.container("d")
	rtC, rtD := eth0("c", c.Path()), eth0("d", d.Path())

	result := onA.add(rtC)
	require.Equal(t, "10.88.1.1/16", result.IPs[0].Address.String())
	require.Equal(t, "10.88.0.1", result.IPs[0].Gateway.String())
	require.Equal(t, "eth0", result.Interfaces[*result.IPs[0].Interface].Name)
	require.Equal(t, "0.0.0.0/0", result.Routes[0].Dst.String())
	require.Equal(t, []string{"10.88.0.53"}, result.DNS.Nameservers)
	require.Len(t, onB.add(rtD).Routes, 2)
	requireReach(t, c, d, netip.MustParseAddr("10.88.2.1"))
	require.NoError(t, d.Do(func() error {
		for dst, via := range map[string]string{"10.99.0.1": "10.88.0.1", "10.98.0.1": "10.77.0.1"} {
			routes, err := netlink.RouteGet(netip.MustParseAddr(dst).AsSlice())
			if err != nil {
				return err
			}
			require.Equal(t, via, routes[0].Gw.String())
		}
		return nil
	}))

	// The host becomes the gateway by taking the gateway's address.
	a.says("expose", "10.88.0.1/16")
	requireReach(t, c, a.Namespace, netip.MustParseAddr("10.0.0.1"))

	_, err := onA.AddNetworkList(t.Context(), onA.list, rtC)
	require.ErrorContains(t, err, "already has an interface eth0")
	require.NoError(t, onA.check(rtC), "the repeated ADD has changed something")
	require.NoError(t, c.Do(func() error { return netlink.RouteDel(&netlink.Route{Gw: result.IPs[0].Gateway}) }))
	require.ErrorContains(t, onA.check(rtC), "no default route via 10.88.0.1")
	require.NoError(t, os.Remove(onA.leases()[0]))
	require.ErrorContains(t, onA.check(rtC), "IPAM plugin host-local")

	for range 2 {
		onB.del(rtD)
	}
	require.Empty(t, onB.leases())
	require.Equal(t, []string{"lo"}, interfaces(t, d))
}

// TestCNIHostLocalInOurRange checks that a delegate and the daemons never use one address twice, and
// that a failed ADD leaves nothing behind.
func TestCNIHostLocalInOurRange(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := twoHosts(t)
	b.says("attach", "--address", "10.32.9.2/12", b.container("ours").Path())
	r := a.hostLocal("1.0.0", map[string]any{"subnet": "10.32.0.0/12", "rangeStart": "10.32.9.2"})
	c := a.container("c")
	rt := eth0("c", c.Path())
	fails := func(r hostLocal, says string) {
		t.Helper()
		_, err := r.AddNetworkList(t.Context(), r.list, rt)
		require.ErrorContains(t, err, says)
		require.Empty(t, r.leases())
		require.Equal(t, []string{"lo"}, interfaces(t, c))
	}
	fails(r, "10.32.9.2/12 is owned by other peer")
	fails(a.hostLocal("1.0.0", map[string]any{"subnet": "10.88.0.0/32"}), "IPAM plugin host-local")
	fails(a.hostLocal("1.0.0", map[string]any{"subnet": "10.88.0.0/24", "routes": []map[string]string{{"dst": "10.9.0.0/16", "gw": "10.88.0.255"}}}), "add route")

	require.Equal(t, "10.32.9.3/12", r.add(rt).IPs[0].Address.String(), "host-local moves on to its next address")
	_, stderr, code := b.weaver("attach", "--address", "10.32.9.3/12", b.container("late").Path())
	require.NotZero(t, code)
	require.Contains(t, stderr, "owned by other peer")
}

// TestCNIDelegateCommands uses a script as the delegate, because Debian's host-local predates GC and STATUS.
func TestCNIDelegateCommands(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	r := h.runtime("pods", "1.1.0", map[string]any{"ipam": map[string]string{"type": "script"}})
	dir := filepath.Dir(r.bin)
	rt := eth0("c", h.container("c").Path())
	_, err := r.AddNetworkList(t.Context(), r.list, rt)
	requireCode(t, types.ErrInvalidNetworkConfig, `failed to find plugin "script"`, err)
	require.NoError(t, os.Symlink(r.bin, filepath.Join(dir, "script")))
	_, err = r.AddNetworkList(t.Context(), r.list, rt)
	requireCode(t, types.ErrInvalidNetworkConfig, "is this plugin", err)

	require.NoError(t, os.Remove(filepath.Join(dir, "script")))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "script"), []byte(`#!/bin/sh
cd "${0%/*}"
cat >"$CNI_COMMAND"
[ ! -e full ] || { echo '{"code": 50, "msg": "no addresses left"}'; exit 1; }
[ "$CNI_COMMAND" != ADD ] || echo '{"cniVersion": "1.1.0", "ips": [{"address": "10.88.0.2/32"}]}'
`), 0o755))
	require.NoError(t, r.GetStatusNetworkList(t.Context(), r.list), "a delegate's containers do not need --expose")
	require.Empty(t, r.add(rt).Routes)
	require.NoError(t, r.GCNetworkList(t.Context(), r.list, &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: "c", IfName: "eth0"}}}))
	received, err := os.ReadFile(filepath.Join(dir, "GC"))
	require.NoError(t, err)
	require.Contains(t, string(received), `"containerID":"c"`)

	end(t, daemon, syscall.SIGTERM)
	require.Error(t, r.DelNetworkList(t.Context(), r.list, rt))
	require.NoFileExists(t, filepath.Join(dir, "DEL"), "the address was released while the container still had it")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "full"), nil, 0o644))
	requireCode(t, types.ErrPluginNotAvailable, "no addresses left", r.GetStatusNetworkList(t.Context(), r.list))
}

// TestCNIDelegateArguments uses the guide's example with a runtime that does not pass IgnoreUnknown.
func TestCNIDelegateArguments(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	h.start("--dns-listen-address", "0.0.0.0:53")
	h.says("expose", "10.88.1.1/16")
	add := func(r *runtime, id string, args ...[2]string) (*lab.Namespace, netip.Addr) {
		t.Helper()
		c := h.container(id)
		rt := eth0(id, c.Path())
		rt.Args = args

		result := r.add(rt)
		require.NoError(t, r.check(rt))
		return c, netip.MustParsePrefix(result.IPs[0].Address.String()).Addr()
	}

	outside := h.hostLocal("1.0.0", map[string]any{"subnet": "10.88.0.0/16", "rangeStart": "10.88.1.2", "gateway": "10.88.1.1"})
	client, clientAddr := add(outside.runtime, "client", [2]string{"WEAVE_NAME", "hello"}, [2]string{"WEAVE_ALLOW_TO", "app"})
	first, firstAddr := add(outside.runtime, "first", [2]string{"WEAVE_SERVICE", "app"}, [2]string{"WEAVE_ALLOW_FROM", "hello"})

	static := h.runtime("fixed", "1.0.0", map[string]any{"ipam": map[string]any{"type": "static"}})
	static.Path = append(static.Path, standardPlugins(t))
	_, secondAddr := add(static, "second", [2]string{"WEAVE_SERVICE", "app"}, [2]string{"IP", "10.88.2.2/16"})

	resolver := node.Workload{Resolver: netip.MustParseAddr("10.88.1.1"), Domain: "weave.local"}
	waitFor(t, func() bool { return slices.Equal([]netip.Addr{clientAddr}, lookupFrom(t, first, resolver, "hello")) })
	require.ElementsMatch(t, []netip.Addr{firstAddr, secondAddr}, lookupFrom(t, client, resolver, "app"))
	requireReach(t, client, first, firstAddr)

	warnings := h.attach(api.AttachRequest{NetNS: first.Path(), Interface: "eth0", Addresses: addresses(t, first, "eth0")}).Warnings
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], "no virtual address")

	// A subnet that contains the range has no virtual addresses either.
	around := h.hostLocal("1.0.0", map[string]any{"subnet": "10.0.0.0/8", "rangeStart": "10.99.0.2"})
	add(around.runtime, "around", [2]string{"WEAVE_SERVICE", "wide"})

	// Inside the daemon's range, the service has its virtual address.
	h.says("expose", "10.40.255.1/16")
	inside := h.hostLocal("1.0.0", map[string]any{"subnet": "10.40.0.0/16", "rangeStart": "10.40.1.2"})
	backend, backendAddr := add(inside.runtime, "backend", [2]string{"WEAVE_SERVICE", "api"})
	resolver.Resolver = netip.MustParseAddr("10.40.255.1")
	waitFor(t, func() bool {
		addrs := lookupFrom(t, backend, resolver, "api")
		return len(addrs) == 1 && addrs[0] != backendAddr
	})
}

// TestCNIDelAfterFailedAdd checks that the mistake on which ADD has failed does not block the container's removal.
func TestCNIDelAfterFailedAdd(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newServer(t)
	h.start()
	c := h.container("c")
	dir := labtest.TempDir(t)
	ipam := func(plugin, subnet string) map[string]any {
		return map[string]any{"ipam": map[string]any{"type": plugin, "subnet": subnet, "dataDir": dir}}
	}
	valid := ipam("host-local", "10.88.0.0/24")

	for name, tt := range map[string]struct {
		version string
		keys    map[string]any
		netns   string
		args    [][2]string
	}{
		"misspelt type":         {"1.0.0", ipam("host-locl", "10.88.0.0/24"), c.Path(), nil},
		"path as type":          {"1.0.0", ipam("/bin/host-local", "10.88.0.0/24"), c.Path(), nil},
		"invalid subnet":        {"0.3.1", ipam("host-local", "10.88.0/24"), c.Path(), nil},
		"version too new":       {"1.1.0", valid, c.Path(), nil},
		"unknown argument":      {"1.0.0", valid, c.Path(), [][2]string{{"COLOUR", "red"}}},
		"invalid service":       {"1.0.0", valid, c.Path(), [][2]string{{"WEAVE_SERVICE", "app.example.com"}}},
		"missing namespace":     {"1.0.0", valid, "/none", nil},
		"invalid socket":        {"1.0.0", map[string]any{"socket": "relative"}, c.Path(), nil},
		"invalid key of a list": {"1.0.0", map[string]any{"allowFrom": 5}, c.Path(), nil},
	} {
		r := h.runtime("pods", tt.version, tt.keys)
		r.Path = append(r.Path, standardPlugins(t))
		rt := eth0("c", tt.netns)
		rt.Args = tt.args

		_, err := r.AddNetworkList(t.Context(), r.list, rt)
		require.Error(t, err, name)
		for range 2 {
			require.NoError(t, r.DelNetworkList(t.Context(), r.list, rt), name)
		}
		require.Empty(t, hostLocal{r, dir}.leases(), name)
		require.Empty(t, h.markers(), name)
		require.Empty(t, h.ids(), name)
	}
}

// TestCNIDelWithoutDelegate checks that DEL keeps failing while a delegate that has gone missing holds an address.
func TestCNIDelWithoutDelegate(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h, _ := newNode(t)

	// Weave Net creates no marker. Before CNI 0.4.0, a runtime passes no result to DEL.
	for name, tt := range map[string]struct {
		version             string
		marker, inNamespace bool
	}{
		"marker":    {version: "0.3.1", marker: true},
		"interface": {version: "0.3.1", inNamespace: true},
		"result":    {version: "1.0.0"},
	} {
		r := h.hostLocal(tt.version, map[string]any{"subnet": "10.88.0.0/24"})
		rt := eth0("c", h.container(name).Path())
		r.add(rt)
		require.Len(t, h.markers(), 1)
		if !tt.marker {
			require.NoError(t, os.Remove(h.markers()[0]))
		}
		if !tt.inNamespace {
			rt.NetNS = ""
		}

		installed := r.Path
		r.Path = installed[:1]
		for range 2 {
			require.ErrorContains(t, r.DelNetworkList(t.Context(), r.list, rt), `failed to find plugin "host-local"`, name)
			h.waitIDs()
		}

		r.Path = installed
		r.del(rt)
		require.Empty(t, r.leases(), name)
		require.Empty(t, h.markers(), name)
	}
}

// TestCNIGarbageAfterReboot checks that GC returns the addresses of containers that the daemon has forgotten too.
func TestCNIGarbageAfterReboot(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h, _ := newNode(t)
	r := h.hostLocal("1.0.0", map[string]any{"subnet": "10.88.0.0/24"})
	r.add(eth0("valid", h.container("valid").Path()))
	r.add(eth0("gone", h.container("gone").Path()))
	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "cni:pods/gone/eth0"}))

	ipam := map[string]any{"type": "host-local", "subnet": "10.88.0.0/24", "dataDir": r.dir}
	forgetful := h.runtime("pods", "1.1.0", map[string]any{"ipam": ipam})
	forgetful.modernize("host-local")
	valid := []types.GCAttachment{{ContainerID: "valid", IfName: "eth0"}}
	require.NoError(t, forgetful.GCNetworkList(t.Context(), forgetful.list, &libcni.GCArgs{ValidAttachments: valid}))

	require.Len(t, r.leases(), 1)
	require.Len(t, h.markers(), 1)
	require.Equal(t, []string{"cni:pods/valid/eth0"}, h.ids())
}
