package e2e

import (
	"encoding/json"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestIPv6Commands runs the commands that show or change addresses on a host with both IP families.
func TestIPv6Commands(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start("--mode=bridge", "--ipv6", "--name=02::1")
	weaver := func(args ...string) string {
		t.Helper()
		out, err := h.Command(t.Context(), weaverPath(t), append(args, "--http-addr", h.socket())...).CombinedOutput()
		require.NoError(t, err, string(out))
		return string(out)
	}
	require.Contains(t, weaver("status"), "waiting for the IPv4 address ring")
	own := strings.Fields(weaver("expose", "--name", "gateway"))
	require.Len(t, own, 2)
	h.awaitName("gateway", netip.MustParsePrefix(own[1]).Addr())
	subnet := netip.MustParsePrefix(own[1]).Masked()
	require.Contains(t, weaver("status"), "DefaultSubnet: "+subnet.String())

	pid, _ := h.process()
	fixed := subnet.Addr().Next().String()
	require.Equal(t, fixed+"/64\n", weaver("attach", "--subnet", subnet.String(), "--address", fixed, pid))
	require.Contains(t, weaver("status", "ipam"), "200:0:1:0/112 (2 active)")
	list := weaver("ps")
	require.Contains(t, list, strings.Join(own, " "))
	require.Contains(t, list, fixed+"/64")
	require.Equal(t, own, strings.Fields(weaver("hide")))
	require.Empty(t, h.report().Bridge.Addresses)
	require.Equal(t, 1, h.report().IPv6.Active)
}

// TestIPv6Diagnosis traces IPv6 packets through a relay, and measures their rate.
func TestIPv6Diagnosis(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	ctx, hosts := tracedCluster(t, "--mode=bridge", "--ipv6")
	first, last := hosts[0], hosts[2]
	r, _ := traced(t, first, "c1", "c3")
	require.True(t, r.To.Addr.Is4())
	to := r.To.Addr6
	require.NoError(t, first.Reach(ctx, to))
	for _, args := range [][]string{{"-6", "c1", "c3"}, {"c1", to.String(), "tcp/81"}, {"-6", "c1", "c3", "udp/81"}} {
		waitFor(t, func() bool { // on a busy machine, the response may come too late for a trace
			r, _ = traced(t, first, args...)
			return r.Arrived && r.Hops[0].Points[0].Answered >= 0
		})
		require.Equal(t, to, r.To.Addr)
		require.Equal(t, last.Name, r.Hops[len(r.Hops)-1].Host)
	}

	conn, err := first.Container.DialContext(ctx, "udp", "[ff05::7]:9")
	require.NoError(t, err)
	defer conn.Close()
	go func() {
		for err := error(nil); err == nil; time.Sleep(lookEvery) { // until the connection is closed
			_, err = conn.Write(make([]byte, 1000))
		}
	}()
	waitFor(t, func() bool {
		rates, _, _ := weaver(t, first, "top", "--interval", "1s")
		return strings.Contains(rates, "ff05::7")
	})
}

func TestIPv6Demo(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)
	stdout, stderr, code := run(t, exec.CommandContext(t.Context(), weaverPath(t), "demo", "--ipv6", "--json", "--seconds", "1", "--timeout", "10m"))
	require.Zero(t, code, stderr)
	var r demo.Report
	require.NoError(t, json.Unmarshal([]byte(stdout), &r))
	require.True(t, r.Hosts[0].Address.Addr().Is6())
	require.Contains(t, r.DNS["c1.weave.local"], ":")
	require.Positive(t, r.TCPMbitS)
}
