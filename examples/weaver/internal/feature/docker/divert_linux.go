package docker

import (
	"encoding/binary"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
)

// divert sends a container's queries for Docker's DNS server to another address, until release is
// called or the process exits. Docker translates the same queries to its own port, and package balancer drops
// them in a container with an exit gateway, so this chain runs before both.
func divert(ns *namespace.Handle, to netip.AddrPort) (release func(), err error) {
	const chain = "output"
	return nft.Own(nftables.TableFamilyIPv4, "overweave-dns", ns.Fd(), func(b *nft.Batch) {
		b.BaseChain(chain, nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-2)
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			b.Rule(chain, nft.IPv4.Source.Compare(expr.CmpOpNeq, forwardSource.AsSlice()...), nft.IPv4.Destination.Is(dockerResolver.Addr().AsSlice()...),
				nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dockerResolver.Port()), nft.Expr{
					&expr.Immediate{Register: unix.NFT_REG_1, Data: to.Addr().AsSlice()},
					&expr.Immediate{Register: unix.NFT_REG_2, Data: binary.BigEndian.AppendUint16(nil, to.Port())},
					&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: unix.NFT_REG_1, RegProtoMin: unix.NFT_REG_2, Specified: true},
				})
		}
	})
}
