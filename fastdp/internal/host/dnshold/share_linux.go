package dnshold

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// The rules change ports without NAT, as close to the socket as possible. With NAT, the host's firewall
// would see SocketPort, and its rules for port 53 would neither admit nor deny the queries.
const (
	queryPriority = 1000 // after the filters and the source NAT of the input hook

	// reservePriority precedes the destination NAT of Docker, Podman and Kubernetes.
	reservePriority = -120
)

// Offsets in the headers of UDP and TCP.
const (
	sourcePortAt      = 0
	destinationPortAt = 2
	udpChecksumAt     = 6
	tcpChecksumAt     = 16
)

var protocols = []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP}

// CheckSharing returns nil if a server can share port 53 in the calling thread's network namespace. The error
// wraps [unix.EADDRINUSE] if another program has bound SocketPort on the wildcard address.
//
// The rules need Linux 5.2 with nft_socket and nft_nat. Recent kernels refuse them in a user namespace.
func CheckSharing() error {
	err := nft.Try(hasSocket(), writePort(destinationPortAt, SocketPort, 0), keepDestination(nft.IPv4))
	if err != nil {
		return fmt.Errorf("the kernel refuses the rules: %w", err)
	}

	// The server never listens on this address, so the sockets of its previous run are not in the way.
	probe := fmt.Sprint("127.0.0.53:", SocketPort)
	udp, udpErr := net.ListenPacket("udp4", probe)
	if udpErr == nil {
		_ = udp.Close()
	}
	tcp, tcpErr := net.Listen("tcp4", probe)
	if tcpErr == nil {
		_ = tcp.Close()
	}

	if errors.Is(errors.Join(udpErr, tcpErr), unix.EADDRINUSE) {
		return fmt.Errorf("port %d: %w", SocketPort, unix.EADDRINUSE)
	}
	return nil
}

// describeQueries adds the rules that deliver queries to the server's sockets.
func describeQueries(b *nft.Batch, addrs Addresses) {
	const (
		queries  = "queries"
		toServer = "to_server"
		deliver  = "deliver"
		yield    = "yield"
		toSocket = "to_socket_port"
		toDNS    = "to_dns_port"
	)

	describePortChange(b, toSocket, destinationPortAt, SocketPort)
	describePortChange(b, toDNS, destinationPortAt, dnsPort)

	// Another server on port 53 comes first, except as Addresses.Docker and Addresses.Reserved describe.
	b.Chain(yield)
	for _, addr := range addrs.Docker {
		ip := nft.IPOf(addr)
		b.Rule(yield, ip.Only(), ip.Destination.Is(addr.AsSlice()...), notFrom(addrs.DockerBridge), notFrom("lo"), nft.Return())
	}
	for _, f := range families {
		b.Rule(yield, f.ip.Only(), nft.NotIn(f.reserved, f.ip.Destination), hasSocket(), nft.Accept())
	}

	b.Chain(deliver)
	b.Rule(deliver, nft.Jump(yield))

	// The rules outlive the server. If its socket is gone, the query continues to port 53.
	b.Rule(deliver, nft.Jump(toSocket))
	b.Rule(deliver, hasSocket(), nft.Accept())
	b.Rule(deliver, nft.Jump(toDNS))

	b.Chain(toServer)
	for _, protocol := range protocols {
		for _, f := range families {
			shared := slices.Concat(f.ip.Only(), nft.In(f.shared, f.ip.Destination))
			b.Rule(toServer, nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dnsPort), shared, nft.Goto(deliver))

			// A query that names SocketPort itself has avoided the firewall's rules for port 53.
			b.Rule(toServer, nft.Protocol.Is(protocol), nft.DestinationPort.Is16(SocketPort), shared, nft.Drop())
		}
	}

	b.BaseChain(queries, nftables.ChainTypeFilter, nftables.ChainHookInput, queryPriority)
	b.Rule(queries, b.ToPorts("destination_ports", dnsPort, SocketPort), nft.Goto(toServer))
}

// describeResponses adds the rules that make the server's packets come from port 53 to a chain. Its later rules
// see the new port.
func describeResponses(b *nft.Batch, chain string) {
	const fromDNS = "from_dns_port"

	describePortChange(b, fromDNS, sourcePortAt, dnsPort)

	for _, protocol := range protocols {
		for _, f := range families {
			shared := slices.Concat(f.ip.Only(), nft.In(f.shared, f.ip.Source))
			b.Rule(chain, nft.Protocol.Is(protocol), nft.SourcePort.Is16(SocketPort), shared, nft.Jump(fromDNS))
		}
	}
}

// describeReservations adds the rules that keep the queries for reserved addresses on this host. A runtime
// that publishes port 53 translates the queries for all of the host's addresses. Only the first translation
// of a connection counts, so these rules translate each reserved address to itself.
func describeReservations(b *nft.Batch, sets elements) {
	const reserve, incoming, local = "reserve", "reserve_incoming", "reserve_local"

	// A NAT rule turns conntrack on, and a NAT chain adds four hooks, even if it is empty.
	reserving := slices.DeleteFunc(slices.Clone(families), func(f family) bool { return len(sets[f.reserved]) == 0 })
	if len(reserving) == 0 {
		return
	}

	b.Chain(reserve)
	for _, f := range reserving {
		reserved := slices.Concat(f.ip.Only(), nft.In(f.reserved, f.ip.Destination))
		for _, protocol := range protocols {
			b.Rule(reserve, nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dnsPort), reserved, keepDestination(f.ip))
		}
	}

	b.BaseChain(incoming, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, reservePriority)
	b.Rule(incoming, nft.Jump(reserve))
	b.BaseChain(local, nftables.ChainTypeNAT, nftables.ChainHookOutput, reservePriority)
	b.Rule(local, nft.Jump(reserve))
}

// describePortChange adds a chain that sets one of the ports of a UDP or TCP packet.
func describePortChange(b *nft.Batch, chain string, portAt uint32, port uint16) {
	udp := nft.Protocol.Is(unix.IPPROTO_UDP)
	tcp := nft.Protocol.Is(unix.IPPROTO_TCP)
	checksum := nft.Transport(udpChecksumAt, 2)

	b.Chain(chain)
	b.Rule(chain, tcp, writePort(portAt, port, tcpChecksumAt))

	// In UDP, zero means that the packet has no checksum, and must stay zero.
	b.Rule(chain, udp, checksum.Compare(expr.CmpOpNeq, 0, 0), writePort(portAt, port, udpChecksumAt))
	b.Rule(chain, udp, checksum.Is16(0), writePort(portAt, port, 0))
}

// writePort replaces a port, and updates the checksum unless checksumAt is 0.
func writePort(portAt uint32, port uint16, checksumAt uint32) nft.Expr {
	write := &expr.Payload{
		OperationType:  expr.PayloadWrite,
		SourceRegister: unix.NFT_REG_1,
		Base:           expr.PayloadBaseTransportHeader,
		Offset:         portAt,
		Len:            2,
	}
	if checksumAt != 0 {
		write.CsumType = expr.CsumTypeInet
		write.CsumOffset = checksumAt
	}

	value := nft.Value(binary.BigEndian.AppendUint16(nil, port)...)
	return append(value.Load(unix.NFT_REG_1), write)
}

// notFrom matches the packets that did not arrive on a device.
func notFrom(device string) nft.Expr {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, device)
	return nft.InputName.Compare(expr.CmpOpNeq, name...)
}

// hasSocket matches if a socket of the host would receive the packet. nftables has no such test, but it
// ends a rule that reads a property of a missing socket. The comparison holds for every socket.
func hasSocket() nft.Expr {
	return nft.Expr{
		&expr.Socket{Key: expr.SocketKeyTransparent, Register: unix.NFT_REG_1},
		&expr.Cmp{Op: expr.CmpOpLte, Register: unix.NFT_REG_1, Data: []byte{1}},
	}
}

// keepDestination translates the destination of a connection to itself.
func keepDestination(ip *nft.IP) nft.Expr {
	translate := &expr.NAT{
		Type:       expr.NATTypeDestNAT,
		Family:     uint32(ip.Family),
		RegAddrMin: unix.NFT_REG_1,
	}
	return append(ip.Destination.Load(unix.NFT_REG_1), translate)
}
