//go:build docker

package e2e

import (
	"cmp"
	"flag"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

var (
	starts     = flag.Int("starts", 3, "how many containers of each kind TestDockerStartTime starts")
	containers = flag.Int("containers", 12, "how many containers TestDockerManyContainers starts")
)

// TestDockerStartTime measures `docker run` with Docker's own bridge, with the network driver and through the proxy, in turns.
// It only logs the times, and checks that Docker never had to repeat a call to the driver. The daemon's own
// waits are limited on the simulated clock, by TestQuestionsDuringStart and TestAwait below examples/weaver/internal/docker.
func TestDockerStartTime(t *testing.T) {
	t.Parallel()
	measure := func(t *testing.T, h *host) {
		h.startProxy()
		h.hasNetwork()
		h.run("docker", "network", "create", "own")
		kinds := []struct {
			name, than string
			args       []string
			took       []time.Duration
		}{
			{name: "default bridge", args: []string{"run", "--rm"}},
			{name: "other bridge", args: []string{"run", "--rm", "--network", "own"}}, // with Docker's DNS server, as all networks but the default
			{name: "network driver", than: "other bridge", args: []string{"run", "--rm", "--network", "weave"}},
			{name: "proxy", than: "default bridge", args: []string{viaProxy, "run", "--rm"}},
		}
		retries := h.pluginRetries()
		for range *starts {
			for i := range kinds {
				k := &kinds[i]
				began := time.Now()
				h.run("docker", append(slices.Clone(k.args), "busybox", "true")...)
				k.took = append(k.took, time.Since(began))
			}
		}
		require.Equal(t, retries, h.pluginRetries(), "each retry delays a start by a second or more")

		medians := map[string]time.Duration{}
		for _, k := range kinds {
			slices.Sort(k.took)
			medians[k.name] = k.took[len(k.took)/2]
			added := medians[k.name] - medians[k.than]
			t.Logf("%-14s %4d ms, %+4d ms to %s", k.name, medians[k.name].Milliseconds(), added.Milliseconds(), cmp.Or(k.than, "none"))
		}
	}
	for _, g := range generations { // one after the other
		t.Run(string(g), func(t *testing.T) { measure(t, withEngines(t, g, 1)[0]) })
	}
}

// TestDockerManyContainers starts containers at the same time, and then more of them than there are addresses, one after the other.
func TestDockerManyContainers(t *testing.T) {
	t.Parallel()
	h := withEngines(t, docker.Old, 1)[0]
	h.startProxy()
	began := time.Now()
	h.run("sh", "-c", fmt.Sprintf("seq %d | xargs -P10 -I@ docker %s run -d --name c@ busybox sleep 1000", *containers, viaProxy))
	t.Logf("%d containers started in %v", *containers, time.Since(began))
	seen := map[netip.Addr]bool{}
	for _, att := range h.report().Attachments {
		require.Len(t, att.Addresses, 1)
		seen[att.Addresses[0].Addr()] = true
	}
	require.Len(t, seen, *containers)
	require.Len(t, h.names(), *containers)

	h.run("sh", "-c", "seq 8 | xargs -I@ docker "+viaProxy+" run --rm --env WEAVE_CIDR=net:10.33.1.0/29 busybox true")
}
