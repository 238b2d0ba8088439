package ipsec

import (
	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// If a firewall rejects a tunnel packet, or its port is closed, the kernel quotes the decrypted packet in
// an ICMP error. Before it sends the error, it looks for an outbound policy that has the flag "icmp" and
// matches the quoted packet in reverse (RFC 4301, section 6.2). An ICMP block is such a policy. It
// accompanies each inbound policy that has an owner, and stores that owner in its priority.
const (
	flagICMP          = 2 // XFRM_POLICY_ICMP
	icmpBlockPriority = 0x4f00_0000
)

// setICMPBlock adds the ICMP block for an inbound policy, or deletes it if the policy has no owner.
func (k *XFRM) setICMPBlock(p Policy) error {
	if p.Direction != In || !p.Src.IsSingleIP() {
		return nil
	}
	reverse := nl.XfrmSelector{
		Family: uint16(nl.GetIPFamily(ip(p.Src.Addr()))), PrefixlenS: uint8(p.Dst.Bits()), PrefixlenD: uint8(p.Src.Bits()),
		Proto: unix.IPPROTO_UDP, Sport: nl.Swap16(p.Port), SportMask: 0xffff,
	}
	reverse.Saddr.FromIP(ip(p.Dst.Addr()))
	reverse.Daddr.FromIP(ip(p.Src.Addr()))
	if p.owner == 0 {
		id := nl.XfrmUserpolicyId{Sel: reverse, Dir: uint8(netlink.XFRM_DIR_OUT)}
		_, err := nlmsg.Request(k.raw, msgDelPolicy, mdnetlink.Acknowledge, id.Serialize())
		return ignoreMissing(opError("delete ICMP block", err))
	}
	block := nl.XfrmUserpolicyInfo{
		Sel: reverse, Dir: uint8(netlink.XFRM_DIR_OUT), Action: uint8(netlink.XFRM_POLICY_BLOCK), Flags: flagICMP,
		Priority: icmpBlockPriority | uint32(p.owner),
	}
	_, err := nlmsg.Request(k.raw, msgUpdPolicy, mdnetlink.Acknowledge, block.Serialize())
	return opError("put ICMP block", err)
}

// addICMPBlocks sets the owners of our policies from the ICMP blocks among all policies of the kernel. An
// ICMP block without its inbound policy appears as a policy with the action Block, so that it gets deleted.
func addICMPBlocks(ours []Policy, all []netlink.XfrmPolicy) []Policy {
	owners := map[policyID]owner{}
	for _, x := range all {
		x.Src, x.Dst, x.SrcPort, x.DstPort = x.Dst, x.Src, x.DstPort, x.SrcPort
		if s, ok := selectorOf(x); ok && x.Priority&^maxOwner == icmpBlockPriority && x.Action == netlink.XFRM_POLICY_BLOCK {
			owners[policyID{s, In}] = owner(x.Priority & maxOwner)
		}
	}
	for i, p := range ours {
		ours[i].owner = owners[p.id()]
		delete(owners, p.id())
	}
	for id, o := range owners {
		ours = append(ours, Policy{Selector: id.Selector, Direction: In, Action: Block, owner: o})
	}
	return ours
}
