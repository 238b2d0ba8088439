package e2e

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/station"
)

// TestKernelWithoutIPv6 runs each data path on a kernel that was booted with ipv6.disable=1.
func TestKernelWithoutIPv6(t *testing.T) {
	t.Parallel()
	list := []scenario{
		{name: "networks", run: scenarioNetworks},
		{name: "services", run: scenarioServices},
		{name: "tools", run: scenarioToolsWithoutIPv6},
	}

	for _, path := range dataPaths {
		t.Run(path.name, func(t *testing.T) {
			path.needs = slices.Concat(path.needs, []lab.Feature{lab.NoIPv6})
			if labtest.RequireQuietKernel(t, path.needs...) {
				runScenarios(t, path, list)
			}
		})
	}
}

// scenarioToolsWithoutIPv6 restarts host a with its optional listeners, and uses DNS, access rules and the
// diagnostic commands there.
func scenarioToolsWithoutIPv6(t *testing.T, c *pathCluster) {
	require.NoError(t, c.a.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	end(t, c.a.daemon, syscall.SIGTERM)
	c.a.peers = append(c.a.peers, "--flow-records", "--spoof-guard", "--metrics-addr=:9100", "--status-addr=[::]:9101", "--ui-addr=localhost:9102")
	c.a.startDaemon()
	c.awaitRoute(c.a, c.b)

	// The control socket and the kernel's flows outlast a restart, so only a response shows that the daemon has started.
	c.a.report()
	for _, port := range []string{"9100", "9101", "9102"} {
		conn, err := c.a.DialContext(t.Context(), "tcp", "127.0.0.1:"+port)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}

	db := c.b.backend("db", api.AttachRequest{Names: []string{"db"}, AllowFrom: "job:80"})
	job := c.a.tenant("job", api.AttachRequest{Names: []string{"job"}, AllowTo: "db:80,@internet"})
	awaitCall(t, job, db.addr(0).String(), "db "+job.addr(0).String())
	require.NotContains(t, callSite(c.a.container, db.addr(0).String()), "db")
	waitFor(t, func() bool {
		response := queryHostA(t, c, "db.weave.local.", dns.TypeA)
		return response != nil && len(response.Answer) == 1
	})

	c.a.awaitOutput("answered after", "trace", c.a.addr.Addr().String(), c.b.addr.Addr().String())
	for _, result := range c.a.runCheck() {
		if result.State == check.Failed {
			require.Contains(t, result.Text, "IPv6 is disabled on this host") // the daemons run with --ipv6
		}
	}
}

// TestStationsWithoutIPv6 connects two stations and a bare router, which listen on all addresses.
func TestStationsWithoutIPv6(t *testing.T) {
	if !labtest.RequireKernel(t, lab.NoIPv6) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()

	// A station has its own TCP/IP stack, so it can use IPv6 on the overlay in any case.
	server, err := station.Join(ctx, station.Config{Listen: "[::]:0", Plaintext: true, IPv6: true})
	require.NoError(t, err)
	defer server.Close()
	peers := []string{netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), server.ListenAddr().Port()).String()}
	client, err := station.Join(ctx, station.Config{Peers: peers, Plaintext: true, IPv6: true})
	require.NoError(t, err)
	defer client.Close()

	l, err := server.Listen("tcp", ":80")
	require.NoError(t, err)
	defer l.Close()
	for _, addr := range []netip.Addr{server.Addr(), server.Addr6()} {
		conn, err := client.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, 80).String())
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}

	router, err := mesh.New(mesh.Config{Name: peer.Random(), Listen: netip.MustParseAddrPort("[::]:0"), Targets: peers, Plaintext: true})
	require.NoError(t, err)
	go router.Run(ctx)
	require.NoError(t, router.WaitPeers(ctx, 1))
}
