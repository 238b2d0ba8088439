package checks

import "github.com/overweave/overweave/fastdp/internal/host/dhcp"

// DHCP returns the check that drops all DHCPv4 packets, and all frames for the host's DHCP server. It
// applies in both directions on a port that package dhcp serves. The server's socket sees the frames before
// the check does, and its responses bypass the check.
func DHCP() Chain {
	// The offset of the UDP header depends on the length of the IP header, which counts 32-bit words.
	ports := chain("dhcp-ports")
	for words := 5; words <= 15; words++ {
		headerLength := versionAndLength.masked([]byte{0x0f}, []byte{byte(words)})
		destinationPort := packet(4*words+2, 2)
		ports.Rules = append(ports.Rules, drop(headerLength, destinationPort.is(dhcp.ServerPort, dhcp.ClientPort)))
	}
	server := dhcp.ServerAddr().AsSlice()
	inIPv4 := chain("dhcp-ipv4",
		drop(destination4.equals(server)),
		call(ports, protocol.is(udp), firstFragment),
	)
	inARP := chain("dhcp-arp",
		drop(arpTarget.equals(server)),
	)
	return chain("dhcp",
		drop(destinationMAC.equals(dhcp.ServerMAC())),
		call(inIPv4, etherType(ipv4)),
		call(inARP, etherType(arp)),
		// Further tags could hide a DHCP packet, because Linux ignores any number of tags with VLAN ID 0.
		drop(etherType(vlan, qinq)),
	)
}
