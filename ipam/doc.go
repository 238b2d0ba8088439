// Package ipam allocates IP addresses from a pool, on one host or across many hosts. A cluster needs
// no central store, and usually allocates without contacting another host.
//
// This program gives two owners an address each, and remembers them in a file:
//
//	package main
//
//	import (
//		"context"
//		"fmt"
//		"net/netip"
//
//		"github.com/overweave/overweave/ipam"
//	)
//
//	func main() {
//		store := must(ipam.OpenStore("ipam.db"))
//		defer store.Close()
//
//		a := must(ipam.New(ipam.Config{Universe: netip.MustParsePrefix("10.9.0.0/24"), Store: store}))
//		go a.Run(context.Background())
//		defer a.Close()
//
//		for _, owner := range []string{"web", "db", "web"} {
//			fmt.Println(owner, must(a.Allocate(context.Background(), owner, netip.Prefix{})))
//		}
//	}
//
//	func must[T any](v T, err error) T {
//		if err != nil {
//			panic(err)
//		}
//		return v
//	}
//
// Each time that it runs, it prints:
//
//	web 10.9.0.1/24
//	db 10.9.0.2/24
//	web 10.9.0.1/24
//
// Most programs need only these calls, [Allocator.Lookup] to find an owner's addresses, and
// [Allocator.Free] or [Allocator.FreeAll] to return them. [Allocator.Release] is not for addresses: it
// removes the whole peer from its cluster before the host is retired.
//
// If the pool is full, Allocate waits until an address is freed. To get an error instead:
//
//	addr, err := a.AllocatePreferred(ctx, owner, netip.Prefix{}, ipam.Preference{FailIfFull: true})
//	if errors.Is(err, ipam.ErrExhausted) { ... }
//
// A freed address may go to the next owner at once. To postpone that, set [Config.ReuseAfter].
//
// In a pool of 4,096 addresses or more, a single host does not begin at the first address, in case it joins
// a cluster that uses those addresses. Set [Config.Bootstrap] to Consensus(1) if it should.
//
// # Clusters
//
// The peers of a cluster share one large prefix, called the universe, and divide it into ranges. The list of
// ranges and their owners is called the ring. Each peer allocates from its own ranges, and asks
// another peer for more space when it runs out. The ring is a CRDT that is replicated by gossip, so
// changes made by different peers merge without coordination.
//
// An [Allocator] runs over any [gossip.Bus], such as a mesh.Router or the in-memory bus in package
// gossiptest. It then requires a [Store]. Unless the bus knows how many peers to expect, as those two
// do, you must also set the size of the cluster (see the section on bootstrap below):
//
//	a, err := ipam.New(ipam.Config{
//		Bus:       bus,
//		Universe:  netip.MustParsePrefix("10.32.0.0/12"),
//		Bootstrap: ipam.Consensus(3), // the cluster starts with three peers
//		Store:     store,
//	})
//
// Ranges belong to a peer name, so a peer must use the same name every time it starts.
// [Saved.Origin] reads the name back from the [Store]. An IPv4 allocator can share a cluster with
// Weave Net 2.8.
//
// A store that was used without a bus can join a cluster under any name, and keeps its addresses. If
// the cluster already uses one of them, [Status.Strays] reports the duplicate. If the settings expect
// other peers, new addresses wait until the first of them has been reached.
//
// An Allocator can also divide an IPv6 prefix. For a /64 or larger, prefer a [BlockAllocator], which
// derives addresses from the peer name and needs no ring. The rest of this page is about Allocator.
//
// # Guarantees
//
//   - Allocations are durable. A change is committed to the Store before it is returned or
//     gossiped, so it survives a crash at any point.
//   - Calls are idempotent. Repeating a claim, or an allocation for the same owner and subnet,
//     returns the same result.
//   - Addresses are unique, except in the failure cases described below, which [Status] reports.
//   - No message can stop the allocator or close a connection. If two peers claim the same range,
//     existing addresses stay in use and new addresses come from other ranges.
//
// Allocation pauses in two situations: after a restart or a long absence, until other peers have
// confirmed the ring; and after a conflict, while other peers may still claim addresses that they
// are using. Pauses of the second kind add up to at most three minutes in any ten.
//
// # Bootstrap
//
// The peers agree on the initial ring using Paxos, read it from their configuration, or wait for
// the program to choose a founder; see [Bootstrap]. By default they vote when the first address is
// needed, and the quorum is derived from the number of peers that the bus expects.
//
// If the bus does not implement [gossip.SizedBus], [New] requires [Config.Bootstrap] or [Config.Targets].
// Set Bootstrap to [Consensus] with the initial size of the cluster, or to [Seed] or [Observer].
// [The transport guide] compares these options.
//
// Whenever the quorum is too small, each side of a partition may create its own ring and allocate
// the same addresses. When the sides meet, one ring replaces the other. Peers keep the addresses
// they are using, and duplicates are reported as [Stray] addresses.
//
// # Failures
//
// Only the owner of a range can give it away, so the peers keep the free addresses of every subnet on
// at least two hosts. If one host fails, the remaining hosts can still allocate; see [Allocator.Spread].
// A peer that stops keeps its ranges. If it will not return, call [Allocator.Release] or [Allocator.TryRelease].
//
// If a peer is unreachable for [Config.ReclaimAfter] (one day by default), the remaining peers
// reclaim its ranges, provided that they are a majority of [Status.Voters]. A peer is unreachable
// while [gossip.Bus.Member] does not find it. If the peer returns, it keeps the addresses that have
// not been reallocated. Call [Allocator.Verify] before reusing a stored address, and
// [Allocator.WaitLost] to learn about duplicates of an address in use.
//
// The voters are the longest-lived peers, five at most. Another peer takes a voter's seat seconds
// after the bus has dropped the voter, so a cluster keeps its majority while its hosts are replaced
// one by one. An [Observer] gets a seat only if no other peer can take it.
//
// A peer that cannot reach a majority for half of ReclaimAfter reports that it is cut off. It
// continues to use and donate its own ranges, although the majority may eventually reclaim them. Set
// ReclaimAfter to more than the longest time for which a peer that works alone is away, including
// the time for which it is switched off.
//
// A peer that starts after such an absence, or with a clock that is behind, waits up to 30 seconds for
// a majority. It then works alone, and verifies its addresses when it reaches the other peers.
//
// Ranges are not reclaimed automatically without a majority, or while any range owner or reachable
// peer lacks support for it, as Weave Net 2.8 does. In those cases an operator calls
// [Allocator.TakeOver] for each dead peer, or [Allocator.TakeOverUnreachable] once. A peer that leaves
// the cluster permanently should call [Allocator.Release] first.
//
// [The IPAM design] describes the allocator's states and invariants.
//
// [The transport guide]: https://github.com/overweave/overweave/blob/main/docs/guides/transport.md
// [The IPAM design]: https://github.com/overweave/overweave/blob/main/docs/design/ipam.md
package ipam
