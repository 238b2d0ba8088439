// Package snapshot has the types in which the kernel data plane and a node report their state, such as the
// result of fastdp.Datapath.Status.
//
// The types are apart from their engines, so that a client can decode a daemon's report without linking
// eBPF or nftables.
package snapshot
