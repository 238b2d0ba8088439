package check

import (
	"context"
	"fmt"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// sleeveMTU is the default MTU of Weave Net without fast datapath.
	sleeveMTU = 65535
	// migratedMTU is what sleeveMTU becomes on a host with a TAP device.
	migratedMTU = sleeveMTU - overlay.HeaderLen
)

// checkWeaveNetMTU looks for peers that run Weave Net with a larger MTU. Weave Net does not report its MTU, so
// the evidence is a packet that was too long for this host, or else the overlays that the peer offers.
func checkWeaveNetMTU(_ context.Context, _ *Config, r api.Report) []Result {
	const effect = "this host fragments larger packets, or refuses them with an ICMP error"
	long := r.Switch.Oversized
	sender := long.From.String()
	var withoutFastDP []string
	for _, conn := range r.Router.Connections {
		weaveNet := !conn.Deltas
		if conn.Name == long.From {
			sender = hostOf(conn)
		}
		if conn.Name == long.From && !weaveNet {
			long = vswitch.OversizedPacket{} // checkNeighbours knows its present MTU
		}
		if weaveNet && !sharesFastDP(conn) {
			withoutFastDP = append(withoutFastDP, hostOf(conn))
		}
	}
	if long.Length > 0 {
		return []Result{{Check: "links", State: Warning, Text: fmt.Sprintf(
			"%s has sent a packet of %d bytes, but the MTU is %d here; %s; launch all hosts with the same --mtu, which is %d in Weave Net without fast datapath",
			sender, long.Length, r.Bridge.MTU, effect, sleeveMTU)}}
	}
	if len(withoutFastDP) == 0 || r.Bridge.MTU >= migratedMTU {
		return nil
	}
	text := fmt.Sprintf("Weave Net on %s may have an MTU of %d, its default without fast datapath, but the MTU is %d here; %s; to match it, launch with --mode bridge --mtu %[2]d",
		phrase.AndMore(withoutFastDP[0], len(withoutFastDP)), sleeveMTU, r.Bridge.MTU, effect)
	if r.Bridge.Mode == string(hostnet.ModeBridge) || r.Bridge.PortNote != "" { // the peer may well offer fastdp
		return []Result{note("links", text)}
	}
	return []Result{{Check: "links", State: Warning, Text: text}}
}

func sharesFastDP(conn mesh.ConnStatus) bool {
	return slices.ContainsFunc(conn.Links, func(l overlay.LinkStatus) bool { return l.Overlay == fastdp.Name })
}
