package network

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sort"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// subnetBits is the prefix length of a chosen subnet, as for Docker's overlay networks.
	subnetBits = 24
	// In a small default subnet, a chosen subnet takes a sixteenth, but has at least 8 addresses.
	shareBits, maxSubnetBits = 4, 29
	// subnetBits6 is the longest IPv6 prefix that ipam.BlockAllocator supports.
	subnetBits6 = 64
)

// propose returns the requested network with its subnets, which overlap no known network. from is
// the requesting peer. avoid lists the subnets of earlier proposals, and silent those of their owners that
// have not confirmed them.
func (c *creator) propose(from peer.Name, request createRequest, avoid []netip.Prefix, silent []peer.Name) (n Network, err error) {
	n = request.Want
	existing := c.catalog.table.Load().list
	if err := c.checkRoom(request, existing); err != nil {
		return n, err
	}

	for _, other := range existing {
		avoid = append(avoid, other.Subnet, other.Subnet6)
	}
	if !n.Subnet.IsValid() {
		n.Subnet = c.place(from, avoid, silent)
	}
	if !n.Subnet.IsValid() {
		return n, fmt.Errorf("found no unused subnet in %s among the ranges of reachable peers that support networks; specify a subnet", c.ipam.DefaultSubnet())
	}
	if !n.Subnet6.IsValid() && request.Range6.Addr().Is6() {
		n.Subnet6 = chooseSubnet6(request.Range6, n.Subnet, append(avoid, request.Default6))
	}
	return n, nil
}

// checkRoom returns an error if the requested network does not fit into the ranges beside the existing networks.
func (c *creator) checkRoom(request createRequest, existing []Network) error {
	if len(existing) >= maxNetworks {
		return fmt.Errorf("the cluster has %d networks, which is the limit", maxNetworks)
	}

	n := request.Want
	err4 := checkCarved(n.Subnet, c.ipam.Inspect().Universe(), c.ipam.DefaultSubnet())
	err6 := checkCarved(n.Subnet6, request.Range6, request.Default6)
	if err := errors.Join(err4, err6); err != nil {
		return err
	}

	for _, other := range existing {
		if n.clashes(other) {
			return fmt.Errorf("the subnet overlaps network %s", other)
		}
	}
	return nil
}

// place chooses the IPv4 subnet for propose, or returns zero. It resorts to the ranges of silent
// owners, and then to the subnets that absent peers may still use, only if nothing else is left.
func (c *creator) place(from peer.Name, avoid []netip.Prefix, silent []peer.Name) netip.Prefix {
	ring := c.ipam.Inspect().Ring()
	capable := map[peer.Name]bool{from: true}
	for name := range c.cluster.registries {
		capable[name] = true
	}

	cautious := slices.Concat(avoid, c.catalog.store.subnetsOfAbsent())
	for _, avoid := range [][]netip.Prefix{cautious, avoid} {
		for _, skipped := range [][]peer.Name{silent, nil} {
			usable := func(p peer.Name) bool { return capable[p] && !slices.Contains(skipped, p) }
			if p := placeSubnet(ring, from, usable, c.ipam.DefaultSubnet(), avoid); p.IsValid() {
				return p
			}
		}
	}
	return netip.Prefix{}
}

// checkCarved returns an error unless a requested subnet lies in the range and leaves a part of the
// default subnet.
func checkCarved(subnet, all, standard netip.Prefix) error {
	switch {
	case !subnet.IsValid():
	case !all.IsValid():
		return fmt.Errorf("subnet %s: IPv6 is not enabled", subnet)
	case !covers(all, subnet):
		return fmt.Errorf("subnet %s is not in the address range %s", subnet, all)
	case covers(subnet, standard):
		return fmt.Errorf("subnet %s covers the default subnet %s", subnet, standard)
	}
	return nil
}

func covers(outer, inner netip.Prefix) bool {
	return outer.Contains(inner.Addr()) && outer.Bits() <= inner.Bits()
}

// span returns the first address of a range of the ring, and the address after its last.
func span(e ipam.Range) (start, end uint64) {
	start = number(e.Start)
	return start, start + e.Size
}

func number(a netip.Addr) uint64 { return uint64(binary.BigEndian.Uint32(a.AsSlice())) }

func fromNumber(n uint64) netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(n))))
}

// placeSubnet returns a subnet of standard whose owners are all usable, or zero.
//
// A new network adds several tokens to the ring, and they outlive the network. The first choice is therefore
// the subnet of a removed network, whoever owns it now. The second choice lies in the ranges of the requester,
// which is about to allocate from the subnet.
func placeSubnet(ring ipam.Ring, requester peer.Name, usable func(peer.Name) bool, standard netip.Prefix, avoid []netip.Prefix) netip.Prefix {
	own := func(p peer.Name) bool { return p == requester && usable(p) }
	unused := func(e ipam.Range) bool { return usable(e.Peer) && e.Free == e.Size }
	for _, avoid := range [][]netip.Prefix{append(popularSubnets(standard), avoid...), avoid} {
		if p := vacatedSubnet(ring.Ranges, requester, unused, standard, avoid); p.IsValid() {
			return p
		}
		for _, eligible := range []func(peer.Name) bool{own, usable} {
			if p := chooseSubnet(ring.Ranges, ring.Seeds, eligible, unused, standard, avoid); p.IsValid() {
				return p
			}
		}
	}
	return netip.Prefix{}
}

// popularSubnets returns the lower half of each /16 in standard. People choose subnets there, such as
// 10.32.1.0/24, and expect to get them again after they have removed their networks.
func popularSubnets(standard netip.Prefix) (halves []netip.Prefix) {
	if standard.Bits() > 16 {
		return nil
	}
	for i := range uint64(1) << (16 - standard.Bits()) {
		halves = append(halves, netip.PrefixFrom(fromNumber(number(standard.Addr())+i<<16), 17))
	}
	return halves
}

// chosenBits returns the prefix length of the subnets that are chosen in standard. ok is false if standard is
// too small.
func chosenBits(standard netip.Prefix) (bits int, ok bool) {
	bits = min(max(subnetBits, standard.Bits()+shareBits), maxSubnetBits)
	return bits, bits > standard.Bits()
}

// vacatedSubnet returns an unused subnet of standard that has tokens at both ends already, or zero. It prefers a
// subnet in which the requester has a range, and then a high subnet.
func vacatedSubnet(ring []ipam.Range, requester peer.Name, unused func(ipam.Range) bool, standard netip.Prefix, avoid []netip.Prefix) (best netip.Prefix) {
	bits, ok := chosenBits(standard)
	if !ok {
		return netip.Prefix{}
	}
	size := uint64(1) << (32 - bits)
	var covered uint64 // the unused addresses from the current range up to the end of its subnet
	var hasOwn bool
	for _, e := range slices.Backward(ring) {
		start, end := span(e)
		if end%size == 0 {
			covered, hasOwn = 0, false
		}
		if !unused(e) || start/size != (end-1)/size {
			covered = 0
			continue
		}
		covered += e.Size
		hasOwn = hasOwn || e.Peer == requester
		if covered < size || best.IsValid() && !hasOwn {
			continue
		}
		p := netip.PrefixFrom(fromNumber(start), bits)
		if !covers(standard, p) || slices.ContainsFunc(avoid, p.Overlaps) {
			continue
		}
		if hasOwn {
			return p
		}
		best = p
	}
	return best
}

// chooseSubnet returns a subnet of standard in the ranges of an eligible peer, or zero. It searches
// downwards from the position that [startingPoint] derives from the ring's seeds, and wraps around.
// The networks of one peer are therefore adjacent, and separate clusters rarely choose the same subnet.
//
// A subnet that is divided into several ranges is chosen too if all of them are unused. It counts as a part
// of the large range below it, from which it was once carved.
func chooseSubnet(ring []ipam.Range, seeds []peer.Name, eligible func(peer.Name) bool, unused func(ipam.Range) bool, standard netip.Prefix, avoid []netip.Prefix) netip.Prefix {
	bits, ok := chosenBits(standard)
	if !ok || len(ring) == 0 {
		return netip.Prefix{}
	}
	size, first := uint64(1)<<(32-bits), number(standard.Addr())
	starts, origin := make([]uint64, len(ring)), make([]peer.Name, len(ring))
	var end uint64
	for i, e := range ring {
		starts[i], end = span(e)
		if i == 0 || e.Size > size {
			origin[i] = e.Peer
		} else {
			origin[i] = origin[i-1]
		}
	}
	exact := make(map[netip.Prefix]bool, len(avoid)) // saves a search of avoid for each subnet of the usual size
	for _, p := range avoid {
		exact[p] = true
	}
	rangeAt := func(a uint64) int { return sort.Search(len(starts), func(i int) bool { return starts[i] > a }) - 1 }
	end = min(end, first+1<<(32-standard.Bits()))
	lowest := (max(first, starts[0]) + size - 1) / size // subnets are numbered by their address divided by size
	if end/size <= lowest {
		return netip.Prefix{}
	}
	count := end/size - lowest
	start := startingPoint(seeds, count, func(i uint64) bool { return eligible(origin[rangeAt((lowest+i)*size)]) })
	for i := range count {
		at := (lowest + (start+count-i)%count) * size
		low, high := rangeAt(at), rangeAt(at+size-1)
		inOneRange := low == high && eligible(ring[low].Peer)
		if !inOneRange && (!eligible(origin[low]) || slices.ContainsFunc(ring[low:high+1], func(e ipam.Range) bool { return !unused(e) })) {
			continue
		}
		if p := netip.PrefixFrom(fromNumber(at), bits); !exact[p] && !slices.ContainsFunc(avoid, p.Overlaps) {
			return p
		}
	}
	return netip.Prefix{}
}

// startingPoint returns the number below count at which the search for a subnet begins.
//
// A cluster's seeds never change, and differ from the seeds of any other cluster, so the result is the
// eligible number that shares the most low bits with a hash of the seeds. A fixed number would not do: if
// it belonged to another peer, the search would end at the top of the peer's range in every cluster. An
// offset into the peer's range would change whenever a new network divides that range.
func startingPoint(seeds []peer.Name, count uint64, eligible func(uint64) bool) uint64 {
	var names []byte
	for _, p := range seeds {
		names = p.AppendBytes(names)
	}
	sum := sha256.Sum256(names)
	// Peers allocate the lowest addresses of a range first, and people choose low subnets such as
	// 10.32.1.0/24. So we start in the upper half of each 256 subnets, or of all if there are fewer.
	hash := binary.BigEndian.Uint64(sum[:]) | min(count, 256)/2
	for step := count; step > 0; step /= 2 {
		for i := hash % step; i < count; i += step {
			if eligible(i) {
				return i
			}
		}
	}
	return count - 1
}

// chooseSubnet6 returns an unused /64 of the range, or zero. It starts at a number that is taken from
// the IPv4 subnet, so that separate clusters and the two sides of a partition choose different subnets.
func chooseSubnet6(all, subnet netip.Prefix, avoid []netip.Prefix) netip.Prefix {
	if all.Bits() >= subnetBits6 {
		return netip.Prefix{}
	}
	base, mask := binary.BigEndian.Uint64(all.Addr().AsSlice()), ^uint64(0)>>all.Bits()
	for i := range uint64(2 * maxNetworks) {
		var a [16]byte
		binary.BigEndian.PutUint64(a[:], base|(number(subnet.Addr())>>(32-subnet.Bits())+i)&mask)
		if p := netip.PrefixFrom(netip.AddrFrom16(a), subnetBits6); !slices.ContainsFunc(avoid, p.Overlaps) {
			return p
		}
	}
	return netip.Prefix{}
}

// An owner is a peer that owns a part of a subnet.
type owner struct {
	description string // for messages
	inUse       uint64 // the addresses that it has allocated in its ranges there, by its last report
}

// ownersOf returns the peers that own a part of an IPv4 subnet.
func ownersOf(ring []ipam.Range, subnet netip.Prefix) map[peer.Name]owner {
	owners, first := map[peer.Name]owner{}, number(subnet.Addr())
	for _, e := range ring {
		if start, end := span(e); start < first+1<<(32-subnet.Bits()) && first < end {
			owners[e.Peer] = owner{describe(e.Peer, e.Nickname), owners[e.Peer].inUse + e.Size - min(e.Free, e.Size)}
		}
	}
	return owners
}
