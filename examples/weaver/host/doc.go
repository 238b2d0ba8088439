// Package host holds the weaver daemon's helpers for the host's network: device names, the bridge
// lock, and the cleanup behind "weaver reset" and "weaver downgrade".
//
// To wire containers to an overlay in your own program, use
// [github.com/overweave/overweave/fastdp/hostnet]. [Bridge], [Reconciler] and [Firewall] are an older
// interface to the same implementation.
package host
