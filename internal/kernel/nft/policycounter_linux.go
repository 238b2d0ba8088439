package nft

import (
	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// CountsPolicy reports whether a base chain in the calling thread's namespace counts the packets that
// reach its policy. iptables-restore and recent versions of iptables create such chains; nft cannot.
// It returns false if the chain cannot be read.
func CountsPolicy(c *nftables.Chain) bool {
	socket, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return false
	}
	defer socket.Close()
	header := []byte{byte(c.Table.Family), unix.NFNETLINK_V0, 0, 0}
	chains, err := nlmsg.Request(socket, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETCHAIN, 0,
		header, text(unix.NFTA_CHAIN_TABLE, c.Table.Name), text(unix.NFTA_CHAIN_NAME, c.Name))
	return err == nil && len(chains) == 1 && len(nlmsg.After(len(header), chains[0].Data).Get(unix.NFTA_CHAIN_COUNTERS)) > 0
}
