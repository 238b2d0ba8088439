package network

import "strings"

// memberOf describes a member of n on this peer, or returns "". The caller must not hold mu.
func (c *catalog) memberOf(n Network) string {
	if c.inUse != nil {
		return c.inUse(n)
	}

	// An address does not say to which of two overlapping networks it belongs. Members from before
	// the conflict have made their network used, and later members are in the other network.
	_, displaced := c.table.Load().displaced[n.ID]
	if displaced && !c.entryOf(n.ID).Users.mayInclude(c.cluster.self()) {
		return ""
	}
	return c.allocatedIn(n)
}

// newlyUsed returns updated entries for those of the networks that have unreported members on this
// peer. The caller must not hold mu.
func (c *catalog) newlyUsed(networks []Network) (used []entry) {
	for _, n := range networks {
		e := c.entryOf(n.ID)
		if e.ID != "" && !e.Users.mayInclude(c.cluster.self()) && c.memberOf(n) != "" {
			e.Users = e.Users.with(c.cluster.self())
			used = append(used, e)
		}
	}
	return used
}

// reportMembers tells the other peers which of the conflicting networks have members on this peer.
func (c *catalog) reportMembers() {
	used := c.newlyUsed(c.table.Load().clashing)
	c.merge(news{created: used})
	for _, e := range used {
		c.republish(e.ID)
	}
}

// allocatedIn describes an address in n that this peer has allocated, or returns "".
func (c *catalog) allocatedIn(n Network) string {
	holdings := c.ipam.Inspect().Holdings(n.Subnet)
	if c.ipam6 != nil {
		holdings = append(holdings, c.ipam6.Holdings(n.Subnet6)...)
	}

	for _, h := range holdings {
		if !strings.HasSuffix(h.Owner, "@"+n.ID) { // a virtual address goes with its network
			return h.Addr.Addr().String()
		}
	}
	return ""
}
