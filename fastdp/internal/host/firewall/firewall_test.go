package firewall

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func texts(rules []rule) (list []string) {
	for _, r := range rules {
		list = append(list, r.String())
	}
	return list
}

// TestWantedRules compares the rules with section 9.6 of docs/protocol/weavenet-overlay.md, without a policy controller.
func TestWantedRules(t *testing.T) {
	f := Rules{Bridge: "weave", Restrictions: Restrictions{Lifted: true}}
	require.Equal(t, []string{
		"-i weave -o weave -j ACCEPT",
		"-i weave ! -o weave -j ACCEPT",
		"-o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
	}, texts(f.forwarding()))
	f.Masquerade = true
	require.Empty(t, f.natTable(false).chains, "nothing is exposed")

	for _, addr := range []string{"10.40.0.1/16", "10.32.0.7/12", "10.32.0.8/12"} {
		f.Exposed = append(f.Exposed, netip.MustParsePrefix(addr))
	}
	require.Equal(t, []string{
		"-i weave -o weave -j ACCEPT",
		"-o weave -d 10.32.0.0/12 -j ACCEPT",
		"-o weave -d 10.40.0.0/16 -j ACCEPT",
		"-i weave ! -o weave -j ACCEPT",
		"-o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
	}, texts(f.forwarding()))
	require.Equal(t, []string{
		"-m physdev --physdev-is-bridged -m conntrack ! --ctstate DNAT -j RETURN",
		"-s 10.32.0.0/12 -d 224.0.0.0/4 -j RETURN",
		"-s 10.32.0.0/12 ! -d 10.32.0.0/12 -j MASQUERADE",
		"-s 10.40.0.0/16 -d 224.0.0.0/4 -j RETURN",
		"-s 10.40.0.0/16 ! -d 10.40.0.0/16 -j MASQUERADE",
		"! -s 10.32.0.0/12 -d 10.32.0.0/12 -j MASQUERADE",
		"! -s 10.40.0.0/16 -d 10.40.0.0/16 -j MASQUERADE",
	}, texts(f.natTable(false).chains[0].rules))
	f.Local = []netip.Addr{netip.MustParseAddr("10.32.0.9")}
	require.Len(t, f.natTable(false).chains[0].rules, 8, "once for all subnets")
	f.Masquerade = false
	require.Empty(t, f.natTable(false).chains)
}
