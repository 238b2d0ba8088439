package ipam

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/internal/wire"
)

const (
	// subnetLife is how long the peers remember a subnet in which no peer has an address any more.
	subnetLife = 48 * time.Hour
	// renewInterval is how often a peer checks which subnets it still uses. It is also the least amount
	// by which a received expiry time must exceed ours. Otherwise the age of messages would add up as a
	// subnet passes from peer to peer, and the subnet would never expire.
	renewInterval = time.Hour
	// maxSubnets limits the subnets that peers announce to each other.
	maxSubnets = 1024
)

// Spread keeps the free addresses of each subnet on at least two hosts, so that the subnet survives the
// loss of any one host. It replaces the list of the previous call. Pass the same list on all peers.
//
// The allocator does this by itself for the default subnet, and for every IPv4 subnet that a peer has
// passed to [Allocator.Allocate]. Spread is for subnets that have to survive before their first
// allocation. Package ipam/network calls it for the named networks.
func (a *Allocator) Spread(subnets []netip.Prefix) {
	subnets = slices.DeleteFunc(slices.Clone(subnets), func(p netip.Prefix) bool { return !a.core.isSubnet(p) })
	slices.SortFunc(subnets, netip.Prefix.Compare)
	a.mu.Lock()
	defer a.mu.Unlock()
	if s := &a.core.subnets; !slices.Equal(subnets, s.listed) {
		s.listed, s.changed = subnets, true
		chans.Wake(a.commitWake)
	}
}

// subnets holds the subnets other than the default subnet whose free addresses must be on several hosts.
type subnets struct {
	listed  []netip.Prefix             // from Allocator.Spread; sorted
	used    map[netip.Prefix]time.Time // subnets in which some peer allocates, with their expiry times
	renewed time.Time                  // when renewSubnets last ran
	changed bool                       // cleared by [spares.check]
}

// isListed reports whether an address lies in a subnet that was passed to Spread. If listed subnets
// are nested, it may miss the outer subnet.
func (s *subnets) isListed(ip netip.Addr) bool {
	i, found := slices.BinarySearchFunc(s.listed, ip, func(p netip.Prefix, ip netip.Addr) int { return p.Addr().Compare(ip) })
	return found || i > 0 && s.listed[i-1].Contains(ip)
}

// announcement returns the subnets in use, for other peers.
func (s *subnets) announcement() (list []wire.Subnet) {
	for _, p := range slices.SortedFunc(maps.Keys(s.used), netip.Prefix.Compare) {
		list = append(list, wire.Subnet{Prefix: p, Expires: s.used[p].Unix()})
	}
	return list
}

// isSubnet reports whether addresses can be allocated in a prefix.
func (p *pool) isSubnet(subnet netip.Prefix) bool {
	return checkSubnet(subnet) == nil && subnet.Overlaps(p.prefix)
}

// useSubnet records that this peer allocates in a subnet. If the subnet is new, all peers are told at
// once, because this peer may own all of it.
func (st *state) useSubnet(subnet netip.Prefix, now time.Time) {
	if subnet == st.subnet || st.subnets.used[subnet].Sub(now) > subnetLife/2 {
		return
	}
	if _, listed := slices.BinarySearchFunc(st.subnets.listed, subnet, netip.Prefix.Compare); !listed && st.keepSubnet(subnet, now.Add(subnetLife)) {
		st.out.broadcast = true
	}
}

// keepSubnet sets the expiry time of a subnet, and reports whether it has added the subnet.
func (st *state) keepSubnet(subnet netip.Prefix, expires time.Time) (added bool) {
	s := &st.subnets
	_, known := s.used[subnet]
	if !known && (len(s.used) >= maxSubnets || !st.isSubnet(subnet)) {
		return false
	}
	s.used[subnet], s.changed = expires, s.changed || !known
	st.announce()
	return !known
}

// learnSubnets merges the subnets that another peer has announced. Expiry times are relative to the
// sender's clock, so clocks need not agree.
func (st *state) learnSubnets(s wire.State, now time.Time) {
	for _, x := range s.Subnets {
		left := time.Duration(min(max(x.Expires-s.Now, 0), int64(subnetLife/time.Second))) * time.Second
		if left > max(st.subnets.used[x.Prefix].Sub(now), 0)+renewInterval {
			st.keepSubnet(x.Prefix, now.Add(left))
		}
	}
}

// renewSubnets extends the life of the subnets in which this peer has addresses, and drops the subnets
// that have expired. The list is not stored, so the first call rebuilds it from the allocations.
func (st *state) renewSubnets(now time.Time) {
	s, first := &st.subnets, st.subnets.renewed.IsZero()
	if !first && (len(s.used) == 0 || now.Sub(s.renewed) < renewInterval) {
		return
	}
	s.renewed = now
	for _, h := range slices.Concat(st.allocated.all(), st.unverified.all()) {
		if _, known := s.used[h.Addr.Masked()]; known || first {
			st.useSubnet(h.Addr.Masked(), now)
		}
	}
	for subnet, expires := range s.used {
		if now.After(expires) {
			delete(s.used, subnet)
			st.announce()
		}
	}
}
