package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestKernelESPOffload loads the kernel's ESP offload under a running cluster, and then runs the scenarios
// that the offload could affect. It covers both back ends and both IP versions.
func TestKernelESPOffload(t *testing.T) {
	list := []scenario{
		{name: "loaded-later", run: scenarioOffloadLoadedLater},
		{name: "full-size", run: scenarioFullSize},
		{name: "relaying", run: scenarioRelaying},
		{name: "firewall-without-ESP", run: scenarioFirewallWithoutESP},
		{name: "rejecting-firewall", run: scenarioRejectingFirewall},
		{name: "flushed-policies", run: scenarioFlushedPolicies},
	}

	for _, path := range dataPaths {
		if path.wire != wireESP {
			continue
		}
		for _, version := range []string{"IPv4", "IPv6"} {
			t.Run(path.name+"-"+version, func(t *testing.T) {
				// Only the emulated guest has two CPUs, and modules.
				if !labtest.RequireQuietKernel(t, lab.GuestKernel, lab.SMP) {
					return
				}

				path := path
				path.overIPv6 = version == "IPv6"
				path.gro = true
				removeModuleAfterwards(t, path.offloadModule())

				// The guards do not depend on the back end, and this scenario takes minutes.
				list := list
				if !path.overIPv6 && path.mode == "bridged_fastdp" {
					list = append(slices.Clone(list), scenario{name: "guards", run: scenarioGuards})
				}
				runScenarios(t, path, list)
			})
		}
	}
}

// scenarioOffloadLoadedLater loads the module while a connection is open. The daemons must begin to use
// the offload by themselves, and the check must say so.
func scenarioOffloadLoadedLater(t *testing.T, c *pathCluster) {
	stream := labtest.NewStream(t, c.a.container, c.b.container, c.b.addr.Addr())
	c.startTraffic()
	c.awaitKernelForwarding()
	requireDownload(t, c.a.member, c.b.member)

	require.NoDirExists(t, "/sys/module/"+c.path.offloadModule(), "the daemons must not load the module")
	require.True(t, c.inputSeesESP())
	require.False(t, c.a.tunnelTo(c.b).Offloaded)
	subject := "ESP offload for IPv4 is "
	if c.path.overIPv6 {
		subject = "ESP offload for IPv6 is "
	}
	require.Regexp(t, "^note +offload +"+subject+"not in use[^\n]*\n$", c.a.checkOffload())

	c.loadOffload()
	c.requireOffloadInUse()
	requireDownload(t, c.a.member, c.b.member)
	requireDownload(t, c.b.member, c.a.member)
	stream.GoOn()

	switch got := c.a.checkOffload(); {
	case offloadDropsGSO(t):
		require.Regexp(t, "warning +offload +the self-test has turned GSO off", got)
	case vethHasGRO(t):
		require.Regexp(t, "^ok +offload +"+subject+"in use\n$", got)
	default:
		require.Contains(t, got, subject+"in use for sending, but not for receiving")
	}
}

// checkOffload returns what the check command prints about offloads.
func (h *pathHost) checkOffload() string {
	h.t.Helper()
	list := slices.DeleteFunc(h.runCheck(), func(r check.Result) bool { return r.Check != "offload" })

	var text strings.Builder
	require.NoError(h.t, check.Write(&text, list))
	h.t.Logf("weaver check:\n%s", &text)
	return text.String()
}

// scenarioFirewallWithoutESP checks what the manual says of input chains: they see no ESP if the offload
// decrypts in GRO. scenarioRejectingFirewall covers a firewall that allows only ESP.
func scenarioFirewallWithoutESP(t *testing.T, c *pathCluster) {
	repair := c.b.filterInput("meta l4proto 50 drop") // the name "esp" needs /etc/protocols
	defer repair()

	if c.offloaded && vethHasGRO(t) {
		c.awaitDataPath(c.echoBetween(c.a, c.b), distinctSize)
	} else {
		awaitOverlay(t, "sleeve2", c.a.member, c.b.member)
	}
}

// scenarioGuards removes or bypasses one guard at a time. The other guard must keep the frames off the underlay.
func scenarioGuards(t *testing.T, c *pathCluster) {
	g := guardTest{c, labtest.NewStream(t, c.a.container, c.b.container, c.b.addr.Addr()), c.startTraffic()}
	g.outrankPolicies()
	g.reloadFirewall()
	g.divertTunnel()
}
