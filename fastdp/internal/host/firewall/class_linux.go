package firewall

import (
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/device"
)

// These subnets are reserved for documentation, so no host has a specific route or rule for them.
var (
	elsewhere  = netip.MustParsePrefix("203.0.113.0/24")
	elsewhere6 = netip.MustParsePrefix("2001:db8:ffff::/48")
)

func (t trafficSpec) elsewhere() netip.Prefix {
	if t.IPv6 {
		return elsewhere6
	}
	return elsewhere
}

// classes returns the packets of which the traffic consists.
func (t trafficSpec) classes() (list []ruleset.Class) {
	c := t.class()
	with := func(protocol byte, port uint16) ruleset.Class {
		c := c
		c.Protocol, c.DestinationPort = protocol, port
		return c
	}
	tcp, udp := with(unix.IPPROTO_TCP, t.Port), with(unix.IPPROTO_UDP, t.Port)
	if t.Kind == traffic.FromPeers {
		if list = []ruleset.Class{tcp, udp, with(unix.IPPROTO_UDP, t.Port+1)}; t.ESP {
			list = append(list, with(unix.IPPROTO_ESP, 0))
		}
		return list
	}
	list = []ruleset.Class{tcp, udp, tcp.Reply(), udp.Reply()}
	if t.Kind == traffic.ToDNS && t.IPv6 { // neighbour discovery
		list = append(list, ruleset.Class{Path: c.Path, In: c.In, IPv6: true, Protocol: unix.IPPROTO_ICMPV6, Return: c.Return})
	}
	return list
}

// class returns the first packets of the traffic's connections, without a protocol and a port.
func (t trafficSpec) class() ruleset.Class {
	link, err := device.Lookup(t.device())
	bridge := ruleset.Device{Name: t.device(), Index: link.Index}
	// A bridge that does not exist yet is judged in advance. The ports of a datapath bypass netfilter.
	isBridge := !t.viaInterface() && (err != nil || link.Kind == "bridge")
	if isBridge {
		bridge.Ports = "vethwe"
	}
	c := ruleset.Class{Path: ruleset.ToHost, In: bridge, IPv6: t.IPv6, Source: t.Subnet, State: ruleset.New, Return: ruleset.ViaInput}
	switch t.Kind {
	case traffic.Bridged:
		c.Path, c.Out, c.Destination = ruleset.Bridged, bridge, t.Subnet
		c.BridgeNetfilter = isBridge && ruleset.CallsIPHooks(t.Bridge, t.IPv6)
		if via := routeTo(t.Subnet); t.Subnet.IsValid() && via == 0 {
			c.Return = ruleset.NoRoute
		} else if t.Subnet.IsValid() && via != link.Index {
			c.Return = ruleset.ViaOther
		}
	case traffic.Routed:
		uplink, _ := device.LookupIndex(t.uplink()) // without an uplink, the device stays unknown
		c.Path, c.Out = ruleset.Routed, ruleset.Device{Name: uplink.Name, Index: uplink.Index}
	case traffic.ToDNS:
		c.Destination = t.Subnet
	case traffic.FromPeers:
		c.In, c.Source = ruleset.Device{}, netip.Prefix{}
	}
	return c
}

// uplink returns the index of the device that has the default route, or else of the oldest device with an
// address, or 0. It returns neither the bridge nor the host's interface in the traffic's named network, and
// never guesses a bridge of Docker.
func (t trafficSpec) uplink() (index int) {
	bridge, _ := device.Lookup(t.Bridge) // a missing device has the index 0
	own, _ := device.Lookup(t.device())
	isOutside := func(index int) bool { return index != 0 && index != bridge.Index && index != own.Index }

	if via := routeTo(t.elsewhere()); isOutside(via) {
		return via
	}

	addrs, _ := netlink.AddrList(nil, map[bool]int{false: netlink.FAMILY_V4, true: netlink.FAMILY_V6}[t.IPv6])
	for _, a := range addrs {
		if !a.IP.IsGlobalUnicast() || !isOutside(a.LinkIndex) {
			continue
		}
		if index != 0 && a.LinkIndex >= index {
			continue
		}

		// Docker drops the packets that are routed to its bridges, which would look like an obstacle.
		link, _ := device.LookupIndex(a.LinkIndex) // the device may have gone meanwhile
		if !isDockerBridge(link.Name) {
			index = a.LinkIndex
		}
	}
	return index
}

// isDockerBridge recognizes the names that Docker gives to its bridges.
func isDockerBridge(name string) bool {
	const idLength = 12 // of the network's ID in the name

	id, found := strings.CutPrefix(name, "br-")
	return strings.HasPrefix(name, "docker") || (found && len(id) == idLength)
}

// routeTo returns the index of the device via which the host reaches a subnet, or 0.
func routeTo(subnet netip.Prefix) int {
	if !subnet.IsValid() {
		return 0
	}
	// The host may have the first or the second address itself, but not both.
	addr := subnet.Masked().Addr().Next()
	for _, addr := range []netip.Addr{addr, addr.Next()} {
		if routes, _ := netlink.RouteGet(addr.AsSlice()); len(routes) > 0 && routes[0].Type != unix.RTN_LOCAL { // fails if there is no route
			return routes[0].LinkIndex
		}
	}
	return 0
}

// control returns packets that differ from c only in the fields that identify the traffic: the port or protocol of a
// service, or else the bridge and its subnet. A rule that applies to c but not to the control is meant for the traffic.
func (t trafficSpec) control(c ruleset.Class) ruleset.Class {
	const otherPort, otherProtocol = 47, 253 // reserved, and for experiments
	switch {
	case c.DestinationPort != 0:
		c.DestinationPort = otherPort
	case c.SourcePort != 0:
		c.SourcePort = otherPort
	case t.Kind == traffic.ToDNS, t.Kind == traffic.FromPeers:
		c.Protocol = otherProtocol
	default:
		for _, d := range []*ruleset.Device{&c.In, &c.Out} {
			if d.Name == t.device() {
				*d = ruleset.Device{Name: "/", Ports: "/"} // no device has this name
			}
		}
		for _, subnet := range []*netip.Prefix{&c.Source, &c.Destination} {
			if subnet.IsValid() {
				*subnet = t.elsewhere()
			}
		}
	}
	return c
}
