package hostnet_test

import (
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var update = flag.Bool("update", false, "rewrite the files in testdata")

var (
	shop = netip.MustParsePrefix("10.33.0.0/24")
	bank = netip.MustParsePrefix("10.34.0.0/24")
)

// startBusyHost starts a Host that needs every table: it has guards, two networks, Docker, and routes.
func startBusyHost(t *testing.T) *hostnet.Host {
	nfttest.Run(t, nil, "flush ruleset")
	addNetwork(t, "docker0", "172.17.0.1/16", "172.17.0.2/16")
	h, _ := start(t, hostnet.Config{Networks: allNetworks, SpoofGuard: true, IPv6: true})
	for _, a := range []hostnet.Attachment{
		{Port: "plain", MAC: net.HardwareAddr{2, 0, 0, 0, 1, 1}, Addresses: prefixes("10.32.0.2/12", "fd32::2/64")},
		{Port: "router", Router: true, MAC: net.HardwareAddr{2, 0, 0, 0, 1, 2}, Addresses: prefixes("10.32.0.3/12")},
		{Port: "shop", Network: shop, Addresses: prefixes("10.33.0.2/24", "fd32:0:0:33::2/64")},
		{Port: "bank", Network: bank, Addresses: prefixes("10.34.0.2/24")},
	} {
		a.NetNS = newNetNS(t).Path()
		_, err := h.Attach(t.Context(), a)
		require.NoError(t, err)
	}
	_, _, err := h.ExposeNetwork(t.Context(), shop, prefixes("10.33.0.1/24", "fd32:0:0:33::1/64"))
	require.NoError(t, err)
	p := netip.MustParsePrefix
	require.NoError(t, h.Expose(hostnet.Exposure{
		Addresses: prefixes("10.32.0.1/12", "fd32::1/64"), Masquerade: true,
		Local: []netip.Addr{netip.MustParseAddr("10.32.0.2")}, Workloads: []netip.Addr{netip.MustParseAddr("10.32.0.2")},
		Routes: []hostnet.Route{
			{Prefix: p("192.0.2.0/24"), Members: allNetworks, Gateway: true},
			{Prefix: p("198.51.100.0/24"), Members: allNetworks},
			{Prefix: p("192.168.7.0/24"), Members: allNetworks, Gateway: true, NoMasquerade: true},
			{Prefix: p("::/0"), Members: p("fd32::/64"), Gateway: true},
			{Prefix: p("203.0.113.0/24"), Network: shop, Members: shop, Gateway: true, NoMasquerade: true, Inbound: true},
		},
	}))
	return h
}

// TestRuleset records all rules of a Host. The last release reads some of them after a rollback, so review
// every difference before running the test with -update.
func TestRuleset(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	startBusyHost(t)
	const file = "testdata/ruleset.txt"
	got := nfttest.List(t, nil)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
	nfttest.Reload(t, nil)
}

// TestEveryTableIsRepaired damages each table in several ways. The Host must restore the table, and
// report the repair.
func TestEveryTableIsRepaired(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	h := startBusyHost(t)
	want := nfttest.List(t, nil)

	// Firewall.Repairs counts some of the same repairs again, and later.
	repairs := func() int { return h.Status().Repairs }

	tables := strings.Split(strings.TrimSpace(nfttest.Run(t, nil, "list tables")), "\n")
	require.Len(t, tables, 6)
	for _, table := range tables {
		table = strings.TrimPrefix(table, "table ")
		listing := nfttest.Run(t, nil, "list table "+table)
		chain := regexp.MustCompile(`chain (\S+) \{\s+type `).FindStringSubmatch(listing)[1]
		damages := []string{
			"delete table " + table,
			"flush table " + table,
			fmt.Sprintf("insert rule %s %s accept", table, chain),
			fmt.Sprintf("add table %s { flags dormant; }", table),
		}
		if set := regexp.MustCompile(`set (\S+) \{\s+type [^\n]+\s+elements`).FindStringSubmatch(listing); set != nil {
			damages = append(damages, fmt.Sprintf("flush set %s %s", table, set[1]))
		}
		for _, damage := range damages {
			before := repairs()
			nfttest.Run(t, nil, damage)
			eventually(t, damage, func() bool { return repairs() > before })
			require.Equal(t, want, nfttest.List(t, nil), damage)
		}
	}

	require.Positive(t, h.Status().Firewall.Repairs)
	require.Empty(t, h.Status().Faults)
}
