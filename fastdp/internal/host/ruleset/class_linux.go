package ruleset

import (
	"cmp"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// A Class describes the packets whose fate an [Inspector] determines. They are IP packets without options.
// In the addresses, devices, ports and state, the zero value stands for any value.
type Class struct {
	Path Path
	// BridgeNetfilter is true if Bridged packets pass the IP hooks too.
	BridgeNetfilter bool
	// In and Out are the devices on which the packets arrive and leave, as the IP hooks see them.
	In, Out Device

	IPv6                        bool
	Source, Destination         netip.Prefix
	Protocol                    byte // such as unix.IPPROTO_TCP; required
	SourcePort, DestinationPort uint16
	State                       State
	Return                      ReturnRoute
}

// A Path is a way through the host.
type Path uint8

const (
	Bridged  Path = iota // from one port of a bridge to another
	Routed               // from one device to another
	ToHost               // to a socket of the host
	FromHost             // from a socket of the host
)

// A Device is a network device.
type Device struct {
	Name  string
	Index int // 0 if the device does not exist yet
	// Ports starts the name of each of the ports of a bridge. It is empty for other devices.
	Ports string
}

// anyIndex stands for the index of a device that no rule refers to.
const anyIndex = 1 << 30

// A State is the state of a packet's connection, which has no address translation.
type State uint32

const (
	New         State = stateNew
	Established State = stateEstablished
)

// A ReturnRoute says how the host routes packets to the source address, which matters to reverse path filters.
type ReturnRoute uint8

const (
	ViaInput ReturnRoute = iota + 1 // via the device on which the packets arrive
	ViaOther
	NoRoute
)

// Reply returns the class of the replies to c.
func (c Class) Reply() Class {
	c.In, c.Out, c.Source, c.Destination = c.Out, c.In, c.Destination, c.Source
	c.SourcePort, c.DestinationPort, c.State = c.DestinationPort, c.SourcePort, Established
	if c.Path == ToHost {
		c.Path = FromHost
	}
	return c
}

func (c Class) family() byte {
	if c.IPv6 {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

// hooks lists the hooks on each Path. The bridge family uses the numbers of the IP families.
var hooks = map[Path][]uint32{
	Bridged:  {unix.NF_INET_PRE_ROUTING, unix.NF_INET_FORWARD, unix.NF_INET_POST_ROUTING},
	Routed:   {unix.NF_INET_PRE_ROUTING, unix.NF_INET_FORWARD, unix.NF_INET_POST_ROUTING},
	ToHost:   {unix.NF_INET_PRE_ROUTING, unix.NF_INET_LOCAL_IN},
	FromHost: {unix.NF_INET_LOCAL_OUT, unix.NF_INET_POST_ROUTING},
}

// passes reports whether the kernel passes the packets to a base chain.
func (c Class) passes(base *chain) bool {
	on := func(p Path) bool { return slices.Contains(hooks[p], base.hook) }
	switch {
	case base.Family == c.family(), base.Family == unix.NFPROTO_INET:
		return on(c.Path) && (c.Path != Bridged || c.BridgeNetfilter)
	case base.Family != unix.NFPROTO_BRIDGE:
		return false
	case c.Path == Bridged:
		return c.In.Ports != "" && on(Bridged)
	}
	return c.In.Ports != "" && on(ToHost) || c.Out.Ports != "" && on(FromHost) // to a bridge, routed packets are the host's
}

// packetAt returns the packets as a base chain sees them.
func (c Class) packetAt(base *chain) *packet {
	const translated = 0x30 // IPS_SRC_NAT and IPS_DST_NAT
	all := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if c.IPv6 {
		all = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	p := ipPacket("", cmp.Or(c.Source, all), cmp.Or(c.Destination, all))
	p.setTransport(c.IPv6, c.Protocol, c.SourcePort, c.DestinationPort)
	p.back, p.destinationTypes = c.Return, 1<<unix.RTN_UNICAST
	if c.Path == ToHost {
		p.destinationTypes = 1 << unix.RTN_LOCAL
	}
	if base.followsConntrack() {
		p.state, p.status = uint32(c.State), register32(translated)
		for i, b := range p.status {
			p.status[i] = bits{known: b.value}
		}
	}
	if base.Family != unix.NFPROTO_BRIDGE {
		p.meta[unix.NFT_META_NFPROTO] = register8(c.family())
	}
	if base.hook != unix.NF_INET_LOCAL_OUT && base.hook != unix.NF_INET_POST_ROUTING {
		c.In.describe(p, base, unix.NFT_META_IIFNAME, unix.NFT_META_IIF, unix.NFT_META_BRI_IIFNAME)
	}
	if base.hook != unix.NF_INET_PRE_ROUTING && base.hook != unix.NF_INET_LOCAL_IN {
		c.Out.describe(p, base, unix.NFT_META_OIFNAME, unix.NFT_META_OIF, unix.NFT_META_BRI_OIFNAME)
	}
	return p
}

// describe sets the meta keys for a device. The bridge family sees a port instead of the bridge.
func (d Device) describe(p *packet, base *chain, name, index, bridge uint32) {
	switch {
	case d.Name == "":
	case base.Family == unix.NFPROTO_BRIDGE:
		port := make([]bits, unix.IFNAMSIZ)
		copy(port, exactly([]byte(d.Ports)))
		p.meta[name], p.meta[bridge] = port, deviceName(d.Name)
	default:
		p.meta[name], p.meta[index] = deviceName(d.Name), register32(uint32(cmp.Or(d.Index, anyIndex)))
	}
}
