package ruleset

import (
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// IsCheckTable reports whether a table of the bridge family has the stateless checks of a bridge's ports.
// A [Ruleset] skips these tables, because the shortcut enforces the checks without them; see [GuardedPorts].
// It also skips the table for the shared gateways' MAC addresses, whose frames never take the shortcut.
func IsCheckTable(table, bridge string) bool {
	return table == netmac.Table(bridge) || table == nftchecks.GuardTable(bridge) || table == netmac.GatewayTable(bridge)
}

// GuardedPorts returns the names of the ports that nftables has under the spoof guard or the address guard. The map
// is not nil.
func GuardedPorts(bridge string) (map[string]bool, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	ports := map[string]bool{}
	for _, set := range []string{nftchecks.SetPorts, nftchecks.SetRanged} {
		list, err := request(conn, unix.NFT_MSG_GETSETELEM, netlink.Dump, unix.NFPROTO_BRIDGE,
			text(unix.NFTA_SET_ELEM_LIST_TABLE, nftchecks.GuardTable(bridge)), text(unix.NFTA_SET_ELEM_LIST_SET, set))
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("list the guarded ports: %w", err)
		}
		for _, e := range parseElements(list) {
			ports[unix.ByteSliceToString(e.key)] = true
		}
	}
	return ports, nil
}
