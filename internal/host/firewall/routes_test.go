package firewall

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func gatewayRoute(device, members, prefix string) SubnetRoute {
	return SubnetRoute{Device: device, Members: netip.MustParsePrefix(members), Prefix: netip.MustParsePrefix(prefix), Gateway: true}
}

func requireRuleOrder(t *testing.T, rules []string, first, second string) {
	t.Helper()
	require.Subset(t, rules, []string{first, second})
	require.Less(t, slices.Index(rules, first), slices.Index(rules, second))
}

func TestRouteDoesNotMasqueradeOtherNetworks(t *testing.T) {
	shop := gatewayRoute("shop", "10.39.255.0/24", "192.168.7.0/24")
	shop.NoMasquerade = true
	f := Rules{Bridge: "weave", Routes: []SubnetRoute{gatewayRoute("weave", "10.32.0.0/12", "192.168.7.5/32"), shop}}
	requireRuleOrder(t, f.routeTranslation(),
		"-s 10.39.255.0/24 -d 192.168.7.0/24 -j RETURN", "! -o weave -s 10.32.0.0/12 -d 192.168.7.5/32 -j MASQUERADE")
}

func TestExitRulesExcludeMetadata(t *testing.T) {
	f := Rules{Bridge: "weave", Routes: []SubnetRoute{
		gatewayRoute("weave", "10.32.0.0/12", "0.0.0.0/0"), gatewayRoute("weave", "fd01::/64", "::/0"),
	}}
	requireRuleOrder(t, f.gatewayFilter(),
		"-i weave --ip 4 -d 169.254.0.0/16 -j REJECT", "-i weave --ip 4 -s 10.32.0.0/12 ! -d 10.32.0.0/12 -j RETURN")
	requireRuleOrder(t, f.gatewayFilter(),
		"-i weave --ip 6 -d fd00:ec2::254/128 -j REJECT", "-i weave --ip 6 -s fd01::/64 ! -d fd01::/64 -j RETURN")
}
