package firewall

import (
	"fmt"
	"strings"

	"github.com/google/nftables"
)

// deniedPorts describes the rules of an input chain that name a peer port and deny packets. Somebody has
// added such a rule on purpose, so no command is suggested.
func deniedPorts(conn *nftables.Conn, c *nftables.Chain, rules []*nftables.Rule, t Traffic) (list []Obstacle) {
	if t.Kind != FromPeers || strings.HasPrefix(c.Table.Name, tablePrefix) {
		return nil
	}
	for i, r := range rules {
		for _, port := range []uint16{t.Port, t.Port + 1} {
			if actionOf(r).denies && hasPort(conn, r, port) {
				cause := fmt.Sprintf("rule %d of %s blocks port %d", i+1, describeChain(c, rules), port)
				list = append(list, Obstacle{Cause: cause, Deliberate: true})
			}
		}
	}
	return list
}
