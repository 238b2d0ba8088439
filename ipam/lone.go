package ipam

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
)

// This file limits the harm of a lone host: a host that has created a ring on its own and has met no
// other peer. It cannot know whether it founds a cluster, or replaces the founder of a cluster that has
// not dialed it yet.

// minScatterBits is the number of host bits from which a lone host does not begin at the first address
// of a subnet. In a smaller subnet, no address is much safer than any other.
const minScatterBits = 12

// isLone reports whether this peer is a lone host. Configured seeds are the same in the whole cluster.
func (st *state) isLone() bool {
	if st.met || !st.alone() || st.bootstrap.mode == bySeed {
		return false
	}
	return !slices.ContainsFunc(st.ring.Tokens, ring.Token.Reclaimed)
}

// reportsUnused reports whether our tokens show no address in use, whatever the truth is. Peers of every
// release keep their own ring when they meet an unused ring, so our ring then cannot displace a cluster's ring.
func (st *state) reportsUnused() bool { return st.isLone() || st.alone() && st.idle() }

// meet ends the time as a lone host when the state of another peer arrives, unless that peer belongs to
// a running cluster whose ring will replace ours. Between two single hosts, the ring that is really in use must win.
func (st *state) meet(s wire.State, now time.Time) {
	if s.IsQuery() || !st.isLone() {
		return
	}

	// This peer was told to join other peers, so it takes their ring even if they are a single host.
	if st.awaitsCluster() && st.competes(s.Ring) {
		return
	}

	if s.Ring != nil && s.Ring.Range == st.universe && !s.Standing.Dormant() {
		if _, sole := s.Ring.SoleOwner(); !sole {
			return
		}
	}

	// Other peers may have worked without a bus too, and their rings have concealed the addresses in use.
	if st.awaitsCluster() {
		st.holdDown.Begin(st.members.Names(), now)
	}

	st.met = true
	before := st.ring
	st.reportFree(false)
	st.out.broadcast = st.out.broadcast || st.ring != before
}

// loneAddress returns the address that a lone host allocates instead of the lowest free address, which a
// cluster has probably allocated too. The search begins at a hash of the peer's name, between a 64th and a 16th of
// the subnet. The ranges of a small cluster do not begin there, and the rest stays free for named networks.
func (st *state) loneAddress(owner string, subnet netip.Prefix) (a addr.Addr, ok bool) {
	hostBits := subnet.Addr().BitLen() - subnet.Bits()
	if !st.isLone() || st.bootstrap.size > 0 || hostBits < minScatterBits || st.replaceable != nil && st.replaceable(owner) {
		return a, false
	}
	search := addr.FromPrefix(subnet).Hosts()
	unit := uint64(1) << (min(hostBits, 32) - 6)
	hash := sha256.Sum256(st.self.AppendBytes(nil))
	search.Start = search.Start.Add(addr.From64(unit + binary.BigEndian.Uint64(hash[:])%(3*unit)))
	c, ok := st.bestFree(subnet, search)
	return c.addr, ok
}
