package shortcut

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestPeersShareAProof(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables")
	t.Parallel()
	machine, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	h := &host{Host: machine}
	h.command(t, `nft table ip t { chain i { type filter hook input priority 0; ip saddr 10.2.0.7 drop; }; }
		nft table ip t { chain o { type filter hook output priority 0; ip daddr 10.2.0.9 drop; }; }`)
	var rules *ruleset.Ruleset
	h.do(t, func() (err error) {
		rules, err = ruleset.Read()
		return err
	})

	proofs := 0
	f := firewall{translated: map[ruleset.Flow]bool{}, rules: memoize(func(tunnel ruleset.Tunnel) error {
		proofs++
		return rules.CheckTunnel(tunnel)
	})}
	local := netip.MustParseAddr("10.1.255.1")
	blockedPeers := func(first string) (blocked []string) {
		remote := netip.MustParseAddr(first)
		for range 300 {
			in := ruleset.Flow{Source: remote, Destination: netip.AddrPortFrom(local, udpPort)}
			if f.check(ruleset.Tunnel{Flow: in, Inbound: true}) != nil {
				blocked = append(blocked, "from "+remote.String())
			}
			out := ruleset.Flow{Source: local, Destination: netip.AddrPortFrom(remote, udpPort)}
			if f.check(ruleset.Tunnel{Flow: out}) != nil {
				blocked = append(blocked, "to "+remote.String())
			}
			remote = remote.Next()
		}
		return blocked
	}
	require.Empty(t, blockedPeers("10.1.0.0"))
	require.Equal(t, 2, proofs, "one proof for each direction")
	require.Equal(t, []string{"from 10.2.0.7", "to 10.2.0.9"}, blockedPeers("10.2.0.0"))
}
