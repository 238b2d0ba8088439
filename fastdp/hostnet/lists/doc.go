// Package nft enforces network policies with nftables, using netlink directly.
//
// A [Filter] applies the updates that package policy compiles. It judges new connections in the
// forward hook. That includes connections within a Linux bridge, provided that
// bridge-nf-call-iptables is 1, which [BridgeNetfilter] ensures. The host's own traffic is never
// denied, and only cluster policies restrict connections from pods to the host, in the input hook.
// A [Guard] prevents pods from spoofing their source addresses.
//
// The filter and the guard have separate tables, which stay in effect after the process exits. The
// first update of the next process replaces the rules in one transaction.
package lists
