package uplinks

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func TestBackupSources(t *testing.T) {
	program := labtest.RequireTool(t, "ip", "iproute2")
	h, err := labtest.New(t).Host("branch")
	require.NoError(t, err)

	ip := func(format string, args ...any) {
		out, err := h.Command(t.Context(), program, strings.Fields(fmt.Sprintf(format, args...))...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	sources := func(to string) (list string) {
		require.NoError(t, h.Do(func() error {
			list = fmt.Sprint((&Host{Bridge: "weave"}).BackupSources(netip.MustParseAddr(to)))
			return nil
		}))
		return list
	}

	for device, subnet := range map[string]string{"fixed": "198.51.100", "mobile": "203.0.113", "lan": "192.168.1", "weave": "10.32.0"} {
		ip("link add %s up type veth peer name %s-end", device, device)
		ip("link set %s-end up", device)
		ip("addr add %s.2/24 dev %s", subnet, device)
	}
	ip("route add default via 198.51.100.1 metric 1")
	ip("route add default via 203.0.113.1 metric 2")
	require.Equal(t, "[]", sources("192.0.2.2"), "without a rule, every source takes the fixed line")

	ip("addr add 203.0.113.3/24 dev mobile")
	ip("route add default via 203.0.113.1 table 102")
	ip("rule add from 203.0.113.0/24 table 102")
	ip("route add default via 10.32.0.1 table 103")
	ip("rule add from 192.168.1.2 table 103")
	require.Equal(t, "[203.0.113.2]", sources("192.0.2.2"), "one address for each uplink, and the overlay is no uplink")
	require.Equal(t, "[]", sources("192.168.1.9"), "the peer is on the LAN")
	require.Equal(t, "[]", sources("2001:db8::1"))

	ip("route add 172.20.0.0/16 via 10.32.0.1")
	require.Equal(t, "[]", sources("172.20.0.9"), "the route leads into the overlay")

	ip("route del default metric 1")
	require.Equal(t, "[]", sources("192.0.2.2"), "the mobile line is preferred now")

	ip("route del default metric 2")
	require.Equal(t, "[203.0.113.2]", sources("192.0.2.2"), "only the rule has a route")
}
