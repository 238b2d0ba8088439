// Package lists enforces compiled connection rules with nftables.
//
// A node enforces the access rules of its workloads by itself; see package fastdp/allow. Use this
// package for rules from another source, such as Kubernetes network policies. You compile the rules
// to the updates of package [acl], and apply the updates in one of two places:
//
//   - A [Gate] adds the rules to the protections of a [hostnet.Host]. The Host repairs the rules, and
//     cuts the restricted workloads off while the rules are missing. Prefer a Gate.
//   - A [Filter] and a [Guard] keep the rules in tables of their own, and work with any Linux bridge.
//     You check and restore those tables yourself, and all traffic passes while they are missing.
//
// The rules judge new connections in the forward hook. That includes connections within a Linux
// bridge, provided that bridge-nf-call-iptables is 1, which [BridgeNetfilter] ensures. The host's own
// connections are never denied, and only subjects with [acl.Subject.ToNode] restrict connections to
// the host. [OpenLog] reports the denied packets.
//
// The rules stay in effect after the process exits. The first update of the next process replaces
// them in one transaction, and [Remove] deletes them.
//
// The package compiles on every operating system, but works only on Linux. It may change in any release.
package lists
