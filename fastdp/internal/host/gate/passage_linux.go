package gate

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// This file describes a source's bridge table, which is the only passage through the seals of its ports. The inet table
// sees only IP packets and does not know the ports. The bridge table drops everything that the inet table cannot
// attribute to a workload, and every packet that the inet table has not labelled.

// The positions of the chains. br_netfilter calls the inet hooks at 0 in prerouting, at -1 in forward, and last of all in
// postrouting. In prerouting and forward, it then continues with the chains above 0.
const unsealPriority, beforeInetPriority, afterInetPriority = -1000, -2, 1

const (
	setSenders = "senders" // the ports with a list for the connections that their workloads open
	mapOwners  = "owners"  // the MAC address of the workload at each of those ports
)

var (
	destinationMAC = nft.Link(0, 6)
	// etherType is the EtherType on the wire, which is the type of the tag if a frame has one.
	etherType = nft.Link(12, 2)
	// protocol is the EtherType that the kernel saw before the frame was sealed.
	protocol = nft.Meta(expr.MetaKeyPROTOCOL, 2)

	etherTypes = map[*nft.IP]uint16{nft.IPv4: unix.ETH_P_IP, nft.IPv6: unix.ETH_P_IPV6}
	addresses  = map[*nft.IP]string{nft.IPv4: nftchecks.SetAddresses4, nft.IPv6: nftchecks.SetAddresses6}
)

// A shape says which parts the bridge table has. Every frame on the bridge pays for their base chains.
type shape struct{ guarded, listed bool }

func (s *Source) wantedShape() shape {
	return shape{guarded: s.guarded+s.listed > 0, listed: s.listed > 0}
}

func (s *Source) describePassage(b *nft.Batch) {
	clear(s.touched)
	s.shape = s.wantedShape()
	if !s.shape.guarded {
		return
	}
	if s.shape.listed {
		addOpeningChains(b)
	}

	// The table repeats the spoof guard of the host's guard table, because the lists rely on it. A daemon that starts
	// replaces that table and the tc filters at once, but this table only when it has loaded its lists.
	nftchecks.Guards{Spoof: true, Broadcast: s.cfg.Kind == Policies}.Describe(b)
	if s.cfg.Kind == AccessRules {
		b.Set(nftables.Set{Name: nftchecks.SetNoBroadcast, KeyType: nftables.TypeIFName})
	}
	if s.shape.listed {
		s.unseal(b)
		s.requireSent(b)
		s.markViaHost(b)
		s.requireReceived(b)
		s.release(b)
	}
	for _, p := range s.keeper.ports {
		s.replacePort(b, Port{}, p)
	}
}

// The base chains that let frames through the seals.
const unsealChain, releaseChain = "unseal", "postrouting"

// addOpeningChains adds those chains, and must precede all other base chains. The kernel removes the base chains of a
// deleted table in their order of creation, and Linux 5.10 keeps the remaining chains fully working meanwhile. A frame
// could otherwise be let through after the chains that check it are gone.
func addOpeningChains(b *nft.Batch) {
	b.BaseChain(releaseChain, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, lastPriority)
	b.BaseChain(unsealChain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, unsealPriority)
}

// replacePort edits the table for a changed record.
func (s *Source) replacePort(b *nft.Batch, before, after Port) {
	old, next := s.checksOf(before), s.checksOf(after)
	oldSent, nextSent := before.Lists[s.cfg.Kind].Sent, after.Lists[s.cfg.Kind].Sent
	if old.Equal(next) && oldSent == nextSent {
		return
	}
	nftchecks.DeletePort(b, old)
	if old.Spoof && oldSent {
		b.Delete(setSenders, nftables.SetElement{Key: nftchecks.DeviceName(old.Name)})
		b.Delete(mapOwners, nftables.SetElement{Key: nftchecks.DeviceName(old.Name)})
	}
	nftchecks.AddPort(b, next)
	if next.Spoof && nextSent {
		b.Add(setSenders, nftables.SetElement{Key: nftchecks.DeviceName(next.Name)})
		b.Add(mapOwners, nftables.SetElement{Key: nftchecks.DeviceName(next.Name), Val: next.MAC})
	}
}

// checksOf returns a port with the guards that this source demands, or the zero Port if the table has nothing for it.
func (s *Source) checksOf(p Port) checks.Port {
	r := p.Lists[s.cfg.Kind]
	if p.MAC == nil || !r.guarded() && !r.Received {
		return checks.Port{}
	}
	return checks.Port{Name: p.Name, MAC: p.MAC, Addrs: p.facts().Addrs, Spoof: r.guarded(), Broadcast: r.Received}
}

// unseal adds the rules that restore the Ethernet header of the frames from a sealed port; see [tcchecks.SealSent].
func (s *Source) unseal(b *nft.Batch) {
	const base, restore = unsealChain, "restore"
	write := func(offset, size uint32, value nft.Field) nft.Expr {
		return nft.Write(expr.PayloadBaseLLHeader, offset, size, value)
	}
	b.Set(nftables.Set{Name: setSenders, KeyType: nftables.TypeIFName})
	b.Set(nftables.Set{Name: mapOwners, KeyType: nftables.TypeIFName, IsMap: true, DataType: nftables.TypeEtherAddr})
	b.Chain(restore)
	// The destination moves in two halves, because nft could not load a saved rule that assigns raw bytes to a whole address.
	b.Rule(restore, write(0, 3, nft.Link(8, 3)), write(3, 3, nft.Link(11, 3)), write(6, 6, nft.Mapped(mapOwners, nft.InputName)), write(12, 2, protocol))
	b.Rule(base, nft.NotIn(setSenders, nft.InputName), nft.Accept())
	b.Rule(base, nft.Link(6, 2).Is16(tcchecks.Sealed), callFor(b, restore, unix.ETH_P_IP, unix.ETH_P_IPV6, unix.ETH_P_ARP))
	s.bridge = s.bridgeMAC()
	if s.bridge != nil { // the bridge has looked for its own address before this hook, and the IP stack trusts the result
		b.Rule(base, destinationMAC.Is(s.bridge...), nft.SetMeta(expr.MetaKeyPKTTYPE, nft.Value(unix.PACKET_HOST)))
	}
}

// callFor returns a statement that calls a chain for some EtherTypes. It uses a verdict map, because recent kernels
// disable those first when the table is deleted.
func callFor(b *nft.Batch, chain string, types ...uint16) nft.Expr {
	b.Set(nftables.Set{Name: chain, KeyType: nftables.TypeEtherType, IsMap: true, DataType: nftables.TypeVerdict})
	for _, t := range types {
		b.Add(chain, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, t), VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: chain}})
	}
	return nft.Dispatch(chain, protocol)
}

// requireSent adds the rules for the frames from a port, which have passed the spoof guard.
func (s *Source) requireSent(b *nft.Batch) {
	const base, linkLocal, input = "sent", "sent-link-local", "input"
	// The lists do not know link-local addresses, which no router forwards. Access rules permit only neighbour discovery and
	// MLD from them. Policies permit whatever the spoof guard does.
	b.Chain(linkLocal)
	if s.cfg.Kind == Policies {
		b.Rule(linkLocal, nft.Accept())
	} else {
		for _, kind := range []byte{neighbourSolicitation, neighbourAdvertisement, listenerReport, listenerReportV1, listenerDone} {
			b.Rule(linkLocal, protocol.Is16(unix.ETH_P_IPV6), isICMPv6(kind), nft.Accept())
		}
	}
	b.BaseChain(base, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterInetPriority)
	s.acceptChecked(b, base)
	b.Rule(base, nft.NotIn(setSenders, nft.InputName), nft.Accept())
	b.Rule(base, protocol.Is16(unix.ETH_P_ARP), nft.Accept())
	ipv6 := nftchecks.Branch(b, base, "sent-ipv6", unix.ETH_P_IPV6)
	ipv6(nft.From(expr.CmpOpEq, netip.MustParsePrefix("fe80::/10")), nft.Jump(linkLocal))
	ipv6(nft.From(expr.CmpOpEq, netip.MustParsePrefix("::/128")), nft.Jump(linkLocal))
	b.Rule(base, nft.Drop())

	// Unless the port is sealed, frames to link-local groups reach the host without passing prerouting.
	// LLDP's group skips this hook too, so only the spoof guard in tc checks the source of its frames.
	b.BaseChain(input, nftables.ChainTypeFilter, nftables.ChainHookInput, firstPriority)
	b.Rule(input, nft.Link(0, 3).Is(0x01, 0x80, 0xc2), nft.In(setSenders, nft.InputName), nft.Drop())
	dropForOtherPorts(b, input)
	s.clearLabels(b, input)
}

// acceptChecked adds the rules that accept the packets which this source has labelled. They are much
// cheaper than a lookup in a set, so they should start a chain where that makes no difference.
func (s *Source) acceptChecked(b *nft.Batch, chain string) {
	for _, proof := range s.proofs(s.checked) {
		b.Rule(chain, proof, nft.Accept())
	}
}

// markViaHost adds the rules that set the priority [viaHost].
func (s *Source) markViaHost(b *nft.Batch) {
	if s.cfg.Kind != AccessRules {
		return
	}
	const base = "via-host"
	hostPorts := []byte(netmac.HostPortPrefix)
	b.BaseChain(base, nftables.ChainTypeFilter, nftables.ChainHookForward, beforeInetPriority)
	b.Rule(base, nft.InputName.Is(hostPorts...), setPriority(viaHost))
	b.Rule(base, nft.OutputName.Is(hostPorts...), setPriority(viaHost))
}

// requireReceived adds the rules for the frames to a port. Unicast for the workload's own addresses needs a label.
func (s *Source) requireReceived(b *nft.Batch) {
	const forward, output, received, labelled = "forward", "output", "received", "labelled"
	b.Chain(labelled)
	for _, proof := range s.proofs(s.checked, released) {
		b.Rule(labelled, proof, nft.Accept())
	}
	b.Chain(received)
	for _, ip := range versions {
		rule := nftchecks.Branch(b, received, fmt.Sprint("received-ipv", ip.Version), etherTypes[ip])
		own := nft.In(addresses[ip], nft.OutputName, destinationMAC, ip.Destination)
		rule(own, nft.Jump(labelled))
		for _, m := range linkMessages() {
			if m.ip == ip {
				rule(m.match, nft.Accept())
			}
		}
		if s.cfg.Kind == Policies {
			rule(own, nft.Drop())
		}
	}
	// Access rules drop everything else. For policies, the broadcast guard has decided about the remaining frames.
	if s.cfg.Kind == AccessRules {
		b.Rule(received, etherType.Is16(unix.ETH_P_ARP), nft.Accept())
		b.Rule(received, nft.Drop())
	}
	b.BaseChain(forward, nftables.ChainTypeFilter, nftables.ChainHookForward, afterInetPriority)
	if s.cfg.Kind == Policies { // their chains drop no labelled packet
		s.acceptChecked(b, forward)
	}
	b.Rule(forward, nft.In(nftchecks.SetNoBroadcast, nft.OutputName), nft.Goto(received))
	b.BaseChain(output, nftables.ChainTypeFilter, nftables.ChainHookOutput, firstPriority)
	b.Rule(output, nft.In(nftchecks.SetNoBroadcast, nft.OutputName), nft.Goto(received))
}

// release adds the rules that let a frame through the seal if requireReceived has not dropped it.
func (s *Source) release(b *nft.Batch) {
	const base, release = releaseChain, "release"
	// A packet that is under way while the table is restored has skipped requireReceived, so IP waits for the review.
	types := []uint16{unix.ETH_P_ARP}
	if s.lapses == s.reviewed {
		types = append(types, unix.ETH_P_IP, unix.ETH_P_IPV6)
	}
	b.Chain(release)
	b.Rule(release, setPriority(tcchecks.Released), nft.Accept())
	b.Rule(base, nft.In(nftchecks.SetNoBroadcast, nft.OutputName), callFor(b, release, types...))
	s.clearLabels(b, base)
	b.Rule(base, hasPriority(viaHost), setPriority(0))
}

// clearLabels adds the rules that remove this source's label from a frame that leaves the bridge.
func (s *Source) clearLabels(b *nft.Batch, chain string) {
	for _, proof := range s.proofs(s.checked) {
		b.Rule(chain, proof, setPriority(0))
	}
}
