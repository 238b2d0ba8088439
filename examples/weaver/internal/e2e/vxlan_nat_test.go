package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// serviceRules are a firewall that drops by default, and two Services in the manner of kube-proxy.
// The second Service is masqueraded. The argument is the address of their endpoint.
const serviceRules = `table ip services {
	chain input {
		type filter hook input priority 0; policy drop
		ct state established,related accept
		iif lo accept
		meta l4proto { tcp, udp } th dport { 6783, 6784 } accept
	}
	chain forward {
		type filter hook forward priority 0; policy drop
		ct state new,established iifname "weave" accept
	}
	chain prerouting {
		type nat hook prerouting priority -100
		ip daddr 10.96.0.1 dnat to %[1]s
		ip daddr 10.96.0.2 meta mark set mark or 0x4000 dnat to %[1]s
	}
	chain postrouting {
		type nat hook postrouting priority 99
		meta mark and 0x4000 != 0 masquerade
	}
}
`

// TestVXLANServices adds NAT and a firewall to a host whose kernel is already forwarding.
func TestVXLANServices(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	m := tunnelHosts(t, "10.99.0.%d", vxlanMode+" "+onlyTunnels, vxlanMode+" "+onlyTunnels)
	a, b := m[0], m[1]
	labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	awaitOffloads(t, a, b)
	t.Run("no traces", func(t *testing.T) {
		labtest.RequireUsers(t) // eBPF is not permitted in a user namespace
		requireNoTraces(t, a, b)
	})
	gateway := netip.MustParsePrefix(strings.TrimSpace(a.inside("expose"))).Addr()
	require.NoError(t, a.container.Do(func() error { return netlink.RouteReplace(&netlink.Route{Gw: gateway.AsSlice()}) }))
	require.NoError(t, a.Do(lists.BridgeNetfilter))
	require.NoError(t, a.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	load := a.Command(t.Context(), labtest.RequireTool(t, "nft", "nftables"), "-f", "-")
	load.Stdin = strings.NewReader(fmt.Sprintf(serviceRules, b.addr.Addr()))
	out, err := load.CombinedOutput()
	require.NoError(t, err, "%s", out)

	for i, source := range []netip.Addr{a.addr.Addr(), gateway} {
		l, err := b.container.Listen("tcp4", fmt.Sprint(":", 80+i))
		require.NoError(t, err)
		defer l.Close()
		waitFor(t, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			conn, err := a.container.DialContext(ctx, "tcp4", fmt.Sprintf("10.96.0.%d:%d", 1+i, 80+i))
			if err == nil {
				_ = conn.Close()
			}
			return err == nil
		})
		conn, err := l.Accept()
		require.NoError(t, err)
		defer conn.Close()
		require.Equal(t, source, netip.MustParseAddrPort(conn.RemoteAddr().String()).Addr())
	}
	requireDownload(t, a, b)
}
