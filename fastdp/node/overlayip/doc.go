// Package overlayip has the helpers for addresses that package node and weaver share. It keeps no state.
//
// [Pools] presents the IPv4 and IPv6 allocators as one. The allocators, the DNS table and Weave Net's files
// identify the owner of an address by a string, which only [ParseOwner] interprets.
package overlayip
