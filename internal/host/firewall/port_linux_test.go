package firewall_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/host/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestDeniedPorts(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	const blocks = " of the chain in of the nftables table t blocks port "
	for rules, want := range map[string][]firewall.Obstacle{
		"tcp dport 22 drop; tcp dport 6783 accept": nil,
		"tcp dport 6783 drop":                      {{Cause: "rule 1" + blocks + "6783", Deliberate: true}},
		"counter; udp dport { 53, 6784 } reject":   {{Cause: "rule 2" + blocks + "6784", Deliberate: true}},
	} {
		nfttest.Run(t, host.Namespace, "flush ruleset\ntable inet t { chain in { type filter hook input priority 0; "+rules+"; }; }")
		var got []firewall.Obstacle
		require.NoError(t, host.Do(func() (err error) {
			got, err = firewall.Obstacles(firewall.Traffic{Kind: firewall.FromPeers, Bridge: "weave", Port: 6783})
			return err
		}))
		require.Equal(t, want, got, rules)
	}
}
