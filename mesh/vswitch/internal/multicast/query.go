package multicast

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/packet/igmp"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Timers and variables of a querier (RFC 3376, 8, and RFC 3810, 9).
const (
	robustness      = igmp.Robustness
	queryInterval   = igmp.QueryInterval
	startupInterval = 2 * time.Second  // short, because the port may not be attached yet at the first query
	queryResponse   = 10 * time.Second // time for answers to a general query
	lastMemberQuery = time.Second      // time for answers to a query for one group, and until it is repeated
	membershipAge   = robustness*queryInterval + queryResponse
	otherQuerierAge = robustness*queryInterval + queryResponse/2
	leaveAge        = (robustness + 2) * lastMemberQuery // queries may wait for the next round
	settleTime      = startupInterval + queryResponse + 2*time.Second
)

// A querier creates the membership queries that a switch sends to its host in place of a router. It uses
// IGMPv3 and MLDv2, because older hosts understand them, whereas an older query would downgrade all hosts.
type querier struct {
	mac overlay.MAC // source of the frames
	v6  netip.Addr  // source of the packets of MLD
}

// newQuerier returns the querier of a peer.
func newQuerier(self peer.Name) querier {
	name := self.Bytes()
	return querier{mac: igmp.QuerierMAC(name), v6: igmp.QuerierAddr(name)}
}

// general returns the general queries.
func (q querier) general() [][]byte {
	return [][]byte{q.igmp(netip.IPv4Unspecified()), q.mld(netip.IPv6Unspecified())}
}

// specific returns the query for one group.
func (q querier) specific(group netip.Addr) []byte {
	if group.Is4() {
		return q.igmp(group)
	}
	return q.mld(group)
}

func (q querier) igmp(group netip.Addr) []byte {
	if group.IsUnspecified() {
		return igmp.Query(q.mac, group, queryResponse)
	}
	return igmp.Query(q.mac, group, lastMemberQuery)
}

func (q querier) mld(group netip.Addr) []byte {
	if group.IsUnspecified() {
		return igmp.MLDQuery(q.mac, q.v6, group, queryResponse)
	}
	return igmp.MLDQuery(q.mac, q.v6, group, lastMemberQuery)
}
