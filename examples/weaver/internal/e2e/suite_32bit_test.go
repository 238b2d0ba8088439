//go:build soak

package e2e

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// This file runs a 32-bit daemon on a 64-bit kernel, as Raspberry Pi OS does.

var weaver32Flag = flag.String("weaver32", "", "the absolute path of a 32-bit weaver that the kernel can run")

// remedyFor32Bit is part of each explanation of why a 32-bit daemon does not use ESP.
const remedyFor32Bit = "use the 64-bit build of this program"

// require32Bit returns the 32-bit daemon. The test must run in a guest already.
func require32Bit(t *testing.T) (weaver32 string) {
	if *weaver32Flag == "" || !lab.InGuest() {
		labtest.Unavailable(t, errors.New("no guest with a 32-bit daemon; run `make test-arm`"))
	}

	// Unlike this test binary, the real program does not call daemontest.ResolveListenPID.
	weaver32 = filepath.Join(labtest.TempDir(t), "weaver32")
	script := fmt.Sprintf("#!/bin/sh\nLISTEN_PID=$$ exec '%s' \"$@\"\n", *weaver32Flag)
	require.NoError(t, os.WriteFile(weaver32, []byte(script), 0o755))
	return weaver32
}

// Test32BitDaemons runs the scenarios in clusters in which only the hub has a 64-bit daemon. The kernel must
// accept the XFRM requests of 32-bit programs.
func Test32BitDaemons(t *testing.T) {
	weaver32 := require32Bit(t)

	t.Run("ovs-esp", func(t *testing.T) {
		runScenarios(t, dataPath{mode: "bridged_fastdp", defaultMode: true, wire: wireESP, password: true, weaver32: weaver32}, scenarios)
	})

	// The other scenarios take long in the emulator, and would mostly repeat the requests to the kernel.
	t.Run("vxlan-plain", func(t *testing.T) {
		runScenarios(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN, weaver32: weaver32}, quickScenarios())
	})
}

// The remaining tests need a kernel that refuses the XFRM requests of 32-bit programs.

// Test32BitFallback is like Test32BitDaemons. The hub could use ESP, but no other host can.
func Test32BitFallback(t *testing.T) {
	path := dataPath{mode: "bridged_fastdp", defaultMode: true, wire: wireSleeve, password: true, weaver32: require32Bit(t)}
	runScenarios(t, path, append(quickScenarios(), scenario{name: "other-namespace", run: scenarioOtherNamespace}))
}

// scenarioOtherNamespace attaches a namespace of the wrong type. The kernel does not tell a 32-bit daemon the type.
func scenarioOtherNamespace(t *testing.T, c *pathCluster) {
	_, err := c.b.client().Attach(t.Context(), api.AttachRequest{ID: "uts", NetNS: "/proc/self/ns/uts"})
	require.ErrorContains(t, err, "not a network namespace")
}

// Test32BitFallbackAfterESP replaces a 64-bit daemon that was killed while it used ESP. The 32-bit daemon can neither
// see nor remove the IPsec state that remains.
func Test32BitFallbackAfterESP(t *testing.T) {
	weaver32 := require32Bit(t)

	for _, path := range dataPaths {
		if path.wire != wireESP {
			continue
		}

		t.Run(path.name, func(t *testing.T) {
			c := newPathCluster(t, path)
			c.requirePathInUse()
			stream := labtest.NewStream(t, c.a.container, c.b.container, c.b.addr.Addr())
			c.startTraffic()

			t.Log("the 32-bit daemon falls back to user space, and says why")
			c.b.replaceDaemon(weaver32)
			awaitOverlay(t, "sleeve2", c.a.member, c.b.member)
			c.awaitHops(c.echoBetween(c.a, c.b), markedPayload(distinctSize), wireSleeve, c.a, c.b)
			stream.GoOn()
			c.b.requireFallbackExplained()

			t.Log("the 64-bit daemon returns to ESP")
			c.b.replaceDaemon(weaverPath(t))
			c.requirePathInUse()
			stream.GoOn()

			t.Log("the 32-bit program removes everything except the IPsec state")
			c.stopDaemons(syscall.SIGKILL, c.b)
			c.b.resetWith(weaver32)
			require.ElementsMatch(t, []string{"lo", "eth0"}, c.b.devices())
			require.Empty(t, nfttest.Run(t, c.b.Namespace, "list tables"))
			require.NotEmpty(t, c.b.ipsecPolicies())

			t.Log("the 64-bit program removes the rest")
			c.b.resetWith(weaverPath(t))
			require.Empty(t, c.b.ipsecPolicies())
			c.checkSecrecy()
		})
	}
}

// Test32BitFallbackWithoutPassword takes the password away from a cluster while it replaces one 64-bit daemon.
// The IPsec policies that remain on that host drop unencrypted VXLAN packets.
func Test32BitFallbackWithoutPassword(t *testing.T) {
	weaver32 := require32Bit(t)
	c := newPathCluster(t, dataPath{mode: "bridged_fastdp", wire: wireESP, password: true})
	c.requirePathInUse()

	c.stopDaemons(syscall.SIGKILL, c.hosts()...)
	c.b.use(weaver32)
	for _, h := range c.hosts() {
		at := slices.Index(h.peers, "--password-file")
		h.peers = slices.Replace(h.peers, at, at+2, "--password=", "--min-security=none")
		h.startDaemon()
	}

	awaitOverlay(t, "fastdp2", c.a.member, c.hub.member)
	c.awaitHops(c.echoBetween(c.a, c.b), markedPayload(distinctSize), wireSleeve, c.a, c.b)
	require.Contains(t, c.b.readLog(), "IPsec state of a previous run not removed")
}

// replaceDaemon kills the host's daemon, and starts another program with the same flags.
func (h *pathHost) replaceDaemon(weaver string) {
	require.NoError(h.t, h.daemon.Process.Kill())
	<-h.ended

	h.use(weaver)
	h.startDaemon()
}

// requireFallbackExplained checks all places that must name the remedy for a 32-bit daemon with a password.
func (h *pathHost) requireFallbackExplained() {
	h.t.Helper()
	require.Equal(h.t, 1, strings.Count(h.readLog(), remedyFor32Bit), "lines in the log")

	// Without a datapath, a connection has no link for the kernel's overlay.
	report := h.report()
	require.Contains(h.t, report.Bridge.PortNote, remedyFor32Bit)
	if report.Datapath != nil {
		links := report.Router.Connections[0].Links
		require.True(h.t, slices.ContainsFunc(links, func(l overlay.LinkStatus) bool {
			return l.Overlay == "fastdp2" && strings.Contains(l.Reason, remedyFor32Bit)
		}), "%+v", links)
	}

	// The kernel has the modules, so no result may blame them.
	results := h.runCheck("--db-prefix", filepath.Join(h.dir, "db-"))
	var text strings.Builder
	require.NoError(h.t, check.Write(&text, results))
	h.t.Logf("weaver check:\n%s", &text)
	require.True(h.t, slices.ContainsFunc(results, func(r check.Result) bool { return r.Remedy == remedyFor32Bit }))
	require.NotRegexp(h.t, `esp[46]|xfrm_user`, text.String())
}

func (h *pathHost) readLog() string {
	log, err := os.ReadFile(h.log)
	require.NoError(h.t, err)
	return string(log)
}

// resetWith runs the reset command of a program. The host's daemon must have ended.
func (h *pathHost) resetWith(weaver string) {
	h.t.Helper()
	h.store.Empty()

	cmd := h.Command(h.t.Context(), weaver, "reset", "--db-prefix", filepath.Join(h.dir, "db-"), "--http-addr", h.socket())
	out, err := cmd.CombinedOutput()
	require.NoError(h.t, err, "%s", out)
}

func (h *pathHost) ipsecPolicies() (list []netlink.XfrmPolicy) {
	require.NoError(h.t, h.Do(func() (err error) {
		list, err = netlink.XfrmPolicyList(netlink.FAMILY_ALL)
		return err
	}))
	return list
}
