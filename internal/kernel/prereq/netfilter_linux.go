package prereq

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// netfilterProbe is the part of activeProbe for nftables and conntrack.
func netfilterProbe(r Requirement) func() error {
	const chain = "probe"
	table := func(family nftables.TableFamily, fill func(*nft.Batch)) func() error {
		name := fmt.Sprint("probe", uint8(r))
		return func() error { return nft.NewTable(family, name, 0).Create(fill) }
	}
	baseChain := func(family nftables.TableFamily, kind nftables.ChainType) func() error {
		return table(family, func(b *nft.Batch) { b.BaseChain(chain, kind, nftables.ChainHookPostrouting, 0) })
	}
	rule := func(parts ...nft.Expr) func() error {
		return table(nftables.TableFamilyINet, func(b *nft.Batch) {
			b.Chain(chain)
			b.Rule(chain, parts...)
		})
	}

	switch r {
	case NFTables:
		return listTables
	case NFTInet:
		return baseChain(nftables.TableFamilyINet, nftables.ChainTypeFilter)
	case NFTBridge:
		return baseChain(nftables.TableFamilyBridge, nftables.ChainTypeFilter)
	case NFTBridgeMeta:
		return table(nftables.TableFamilyBridge, func(b *nft.Batch) {
			b.Chain(chain)
			b.Rule(chain, nft.InputName.Load(unix.NFT_REG_1))
		})
	case NFTNATChains:
		return baseChain(nftables.TableFamilyINet, nftables.ChainTypeNAT)
	case NFTRanges:
		key := nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService)
		return table(nftables.TableFamilyINet, func(b *nft.Batch) {
			b.Set(nftables.Set{Name: "ranges", KeyType: key, Interval: true, Concatenation: true})
		})

	case NFTCounter:
		return rule(nft.Count())
	case NFTConntrack:
		return rule(nft.Established())
	case ConntrackMarks:
		return rule(nft.ClearConnectionMark())
	case ConntrackZones:
		return rule(nft.SetOriginalZone(1))
	case NFTNAT:
		translate := &expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: unix.NFT_REG_1}
		return rule(nft.Value(192, 0, 2, 1).Load(unix.NFT_REG_1), nft.Expr{translate})
	case NFTMasquerade:
		return rule(nft.Expr{&expr.Masq{}})
	case NFTRedirect:
		return rule(nft.Expr{&expr.Redir{}})
	case NFTReject:
		return rule(nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
	case NFTNumgen:
		return rule(nft.Expr{&expr.Numgen{Register: unix.NFT_REG_1, Type: unix.NFT_NG_RANDOM, Modulus: 2}})
	case NFTLimit:
		return rule(nft.Expr{&expr.Limit{Type: expr.LimitTypePkts, Rate: 1, Unit: expr.LimitTimeSecond}})
	case NFTLog:
		return rule(nft.Expr{&expr.Log{Key: 1 << unix.NFTA_LOG_GROUP, Group: 1}})
	case NFTXFRM:
		return rule(nft.OutboundReqID().Load(unix.NFT_REG_1))
	case NFTSocket:
		return rule(nft.Expr{&expr.Socket{Key: expr.SocketKeyTransparent, Register: unix.NFT_REG_1}})

	case NFLog:
		return bindLogGroup
	case ConntrackNetlink:
		return readConntrackStatistics
	}
	return nil
}

// MissingNFTables returns the cause and the remedy if the kernel has no nftables at all, and otherwise nil.
// Unlike [Survey], it costs only one request.
func MissingNFTables() error {
	if errors.Is(nft.Do(0, func(*nftables.Conn) error { return nil }), nft.ErrMissing) {
		return NFTables.Missing()
	}
	return nil
}

func listTables() error {
	return nft.Do(0, func(c *nftables.Conn) error {
		_, err := c.ListTables()
		return err
	})
}

func bindLogGroup() error {
	const config, attrCommand, bind = 1, 1, 1 // NFULNL_MSG_CONFIG, NFULA_CFG_CMD, NFULNL_CFG_CMD_BIND
	header := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 1}
	return request(unix.NETLINK_NETFILTER, unix.NFNL_SUBSYS_ULOG<<8|config, 0, header, nlmsg.Attr(attrCommand, []byte{bind}))
}

func readConntrackStatistics() error {
	_, err := conntrack.ReadStats()
	return err
}
