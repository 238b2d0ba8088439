// Package overlayip is for programs that allocate or list a node's addresses themselves, such as the driver of
// a container runtime that asks for an address before it creates the interface. A program that only calls
// node.Node.Attach does not need this package.
//
// [Pools] presents the IPv4 and IPv6 allocators of node.Parts as one:
//
//	pools := overlayip.Pools{V4: parts.IPAM, V6: parts.IPAM6}
//	addrs, err := pools.Allocate(ctx, "web", netip.Prefix{})
//
// The allocators, the DNS table and Weave Net's files identify the owner of an address by a string.
// [ParseOwner] tells what kind of owner such a string stands for.
//
// This package follows the needs of the weaver daemon, and may change in any release.
package overlayip
