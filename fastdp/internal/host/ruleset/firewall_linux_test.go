package ruleset_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestOwnFirewall(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	traffic := ruleset.Traffic{Bridge: "weave", Subnet: netip.MustParsePrefix("10.32.0.0/12"), BridgeNetfilter: true}
	var rules *ruleset.Ruleset
	require.NoError(t, h.Do(func() error {
		_, err := firewall.Ensure(firewall.Rules{
			Bridge: "weave", Exposed: []netip.Prefix{traffic.Subnet}, Masquerade: true, Local: []netip.Addr{netip.MustParseAddr("10.32.0.2")},
			Isolated: "docker0", PeerPort: 6783,
		})
		if err == nil {
			rules, err = ruleset.Read()
		}
		return err
	}))
	require.NoError(t, rules.Check(traffic))
	wider := ruleset.Traffic{Bridge: "weave", Subnet: netip.MustParsePrefix("10.32.0.0/11"), BridgeNetfilter: true}
	require.Error(t, rules.Check(wider), "packets that leave the exposed subnet are masqueraded")
}
