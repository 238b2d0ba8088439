package check

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Each case is a link that has fallen back from ESP to sleeve2.
func TestESPAdvice(t *testing.T) {
	const blocked = "allow ESP (IP protocol 50)"
	keyed := snapshot.Tunnel{Peer: 2, SPI: 256}
	for name, tt := range map[string]struct {
		pathMTU, bridgeMTU int
		tunnel             snapshot.Tunnel
		newErrors          uint64
		bypassed           bool
		says, omits        string
	}{
		"blocked":       {tunnel: keyed, says: blocked, omits: "--mtu"},
		"no key":        {tunnel: snapshot.Tunnel{Peer: 2}, says: "fell back", omits: blocked},
		"small path":    {tunnel: keyed, pathMTU: 1366, bridgeMTU: 1376, says: "--mtu 1364", omits: blocked},
		"only padding":  {tunnel: keyed, pathMTU: 1366, bridgeMTU: 1366, says: "--mtu 1364", omits: blocked},
		"bypassed":      {tunnel: keyed, bypassed: true, says: "disable_xfrm", omits: blocked},
		"kernel errors": {tunnel: keyed, newErrors: 4, says: "XfrmInTmplMismatch +4", omits: "XfrmInNoStates"},
		"reordered":     {tunnel: snapshot.Tunnel{Received: 900, Dropped: 100}, says: "100 of 1000 ESP packets", omits: blocked},
		"rarely late":   {tunnel: snapshot.Tunnel{Received: 1e6, Dropped: 100}, says: "fell back", omits: "ESP packets"},
	} {
		t.Run(name, func(t *testing.T) {
			sleeve := overlay.LinkStatus{Overlay: "sleeve2", Established: true, MTU: tt.pathMTU}
			conn := mesh.ConnStatus{Name: 2, State: "established", Encrypted: true, Link: sleeve, Links: []overlay.LinkStatus{{Overlay: "fastdp2"}, sleeve}}
			before := &snapshot.Encryption{Errors: map[string]uint64{"XfrmInNoStates": 7}}
			r := api.Report{
				Router: mesh.Status{Connections: []mesh.ConnStatus{conn}}, Bridge: api.BridgeStatus{MTU: tt.bridgeMTU},
				Encryption: &snapshot.Encryption{
					Tunnels: []snapshot.Tunnel{tt.tunnel}, Errors: map[string]uint64{"XfrmInNoStates": 7, "XfrmInTmplMismatch": tt.newErrors},
				},
			}
			c, o := &Config{Port: 6783}, observation{r, map[peer.Name]trouble{2: {rounds: confirmRounds}}}
			var text strings.Builder
			require.NoError(t, Write(&text, append(checkLinks(t.Context(), c, o), judgeESP(c, before, o, tt.bypassed)...)))
			require.Contains(t, text.String(), tt.says)
			require.NotContains(t, text.String(), tt.omits)
		})
	}
}
