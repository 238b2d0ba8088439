package gate

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// When the bridge passes a frame to the host that is not addressed to the bridge, br_netfilter confirms the frame's
// conntrack entry before the forward and input hooks have judged it. The entry of a denied packet would let packets in the
// opposite direction pass as replies. Such frames are therefore judged or dropped earlier.

var packetType = nft.Meta(expr.MetaKeyPKTTYPE, 1)

// judgeFlooded adds the base chain that judges new connections in broadcast and multicast frames.
func judgeFlooded(b nftacl.Builder) {
	const base, flooded = "prerouting", "flooded"
	b.Chain(flooded)
	b.Judge(flooded, acl.Egress, acl.Ingress)
	b.BaseChain(base, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, rulesPriority)
	b.Rule(base, packetType.Compare(expr.CmpOpNeq, unix.PACKET_HOST), nft.InState(expr.CtStateBitNEW), nft.Jump(flooded))
}

// dropForOtherPorts adds the rule for the bridge's input hook that drops frames to another port's own MAC address.
// The IP stack would drop them anyway.
func dropForOtherPorts(b *nft.Batch, input string) {
	b.Rule(input, packetType.Is(unix.PACKET_OTHERHOST), nft.Link(0, 3).Is(device.PortMACPrefix...), nft.Drop())
}
