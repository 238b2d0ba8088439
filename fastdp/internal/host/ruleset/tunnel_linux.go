package ruleset

import (
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// TunnelTables starts the names of the datapath's tables. They only mark and count the packets of
	// known tunnels, and the shortcut makes the same decision itself.
	TunnelTables = "overweave-tunnels-"

	priorityConntrack = -200 // NF_IP_PRI_CONNTRACK
	priorityMarking   = 500  // where the datapath's table marks received packets
)

// Flow identifies UDP packets with any source port.
type Flow struct {
	Source      netip.Addr
	Destination netip.AddrPort
}

// Tunnel describes one direction of a tunnel that ends on this host. Its packets are well-formed
// unicast UDP over IPv4, without options, fragmentation, VLAN tag or packet mark.
type Tunnel struct {
	Flow
	Inbound bool
	// Uplink and UplinkIndex identify the device on which the packets leave or arrive.
	Uplink      string
	UplinkIndex int

	unknownBits int // how many trailing bits of the peer's address may have any value
}

// Widen returns a Tunnel that stands for the same tunnel to every address in the peer's /16 prefix.
// A cluster usually spans few such prefixes, so its peers can share the result of CheckTunnel.
func (t Tunnel) Widen() Tunnel {
	t.unknownBits = 16
	from, to := t.prefixes()
	t.Flow = Flow{from.Masked().Addr(), netip.AddrPortFrom(to.Masked().Addr(), t.Destination.Port())}
	return t
}

// prefixes returns the possible source and destination addresses.
func (t Tunnel) prefixes() (from, to netip.Prefix) {
	if t.Inbound {
		return netip.PrefixFrom(t.Source, 32-t.unknownBits), netip.PrefixFrom(t.Destination.Addr(), 32)
	}
	return netip.PrefixFrom(t.Source, 32), netip.PrefixFrom(t.Destination.Addr(), 32-t.unknownBits)
}

// CheckTunnel returns nil if the rules accept all packets of a tunnel, both as new and as established
// packets, and at most count them. Otherwise the error names the first rule that may do more.
func (r *Ruleset) CheckTunnel(t Tunnel) error {
	if r.unread != nil {
		return r.unread
	}
	for _, c := range r.chains {
		if !t.passes(c) {
			continue
		}
		for _, state := range []uint32{stateNew, stateEstablished} {
			if err := r.accepts(c, t.packetAt(c, state)); err != nil {
				return err
			}
		}
	}
	return nil
}

// passes reports whether the kernel may pass the tunnel's packets to a chain. Chains of the bridge
// family do not matter: if the uplink is a bridge, they see the packets with the shortcut too.
func (t Tunnel) passes(c *chain) bool {
	switch {
	case !c.base, strings.HasPrefix(c.Table, TunnelTables):
		return false
	case c.Family == unix.NFPROTO_NETDEV:
		return t.Inbound == (c.hook == unix.NF_NETDEV_INGRESS) // assume that the chain's device is the uplink
	case c.Family != unix.NFPROTO_IPV4 && c.Family != unix.NFPROTO_INET:
		return false
	case t.Inbound:
		return c.hook == hookIngress || c.hook == unix.NF_INET_PRE_ROUTING || c.hook == unix.NF_INET_LOCAL_IN
	}
	return c.hook == unix.NF_INET_LOCAL_OUT || c.hook == unix.NF_INET_POST_ROUTING
}

// packetAt returns the tunnel's packets in a conntrack state, as a base chain sees them.
func (t Tunnel) packetAt(c *chain, state uint32) *packet {
	const fragmentAt = 6
	from, to := t.prefixes()
	p := ipPacket("tunnel packets", from, to)
	p.setTransport(false, unix.IPPROTO_UDP, 0, t.Destination.Port())
	copy(p.headers[unix.NFT_PAYLOAD_NETWORK_HEADER][fragmentAt:], []bits{{known: 0x3f}, {known: 0xff}})
	if c.Family == unix.NFPROTO_NETDEV || c.hook == hookIngress {
		return p
	}

	p.meta[unix.NFT_META_NFPROTO] = register8(unix.NFPROTO_IPV4)
	if t.Inbound {
		p.destinationTypes = 1 << unix.RTN_LOCAL
		p.meta[unix.NFT_META_IIFNAME] = deviceName(t.Uplink)
		p.meta[unix.NFT_META_IIF] = register32(uint32(t.UplinkIndex))
		p.meta[unix.NFT_META_PKTTYPE] = register8(unix.PACKET_HOST)
	} else {
		p.destinationTypes = 1 << unix.RTN_UNICAST
		p.meta[unix.NFT_META_OIFNAME] = deviceName(t.Uplink)
		p.meta[unix.NFT_META_OIF] = register32(uint32(t.UplinkIndex))
		delete(p.headers, unix.NFT_PAYLOAD_LL_HEADER) // the kernel adds the Ethernet header later
	}
	if c.hook != unix.NF_INET_LOCAL_IN || c.priority < priorityMarking {
		p.meta[unix.NFT_META_MARK] = register32(0)
	}
	if c.followsConntrack() {
		p.state = state
	}
	return p
}
