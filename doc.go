// Package overweave is the root of an SDK for building overlay networks. The SDK connects equal
// peers in a mesh that needs no central store, and joins their hosts into one Ethernet network.
// This package contains no code; import only the packages that you need.
//
// # Where to start
//
// Most programs need one or two of these five packages:
//
//   - mesh forms a cluster of programs, reports its members, and opens streams between them.
//   - mesh/gossip shares maps and values in that cluster, and sends messages to all members.
//   - ipam allocates IP addresses from a range that all members share.
//   - sleeve/station puts an unprivileged Go program on the overlay network.
//   - fastdp/node puts a Linux host on the overlay network, and attaches its containers or virtual machines.
//
// The last two packages compose the parts below, which you can also use on their own.
//
// # Control plane
//
//   - mesh discovers peers, tracks membership, and carries gossip and streams between peers.
//   - mesh/gossip replicates values, maps and messages over the mesh or over your own transport.
//   - mesh/rpc makes request/response calls between peers.
//   - mesh/presence tells whether a host is still there, even if its daemon is down.
//   - mesh/peer defines peer names.
//   - ipam allocates IP addresses from a range that all peers share.
//   - dns replicates DNS records to all peers, and dns/dnsserver serves them.
//
// # Data plane
//
//   - mesh/dataplane connects a router, a host and a list of overlays, and runs them.
//   - sleeve forwards Ethernet frames between peers over UDP, in user space.
//   - sleeve/port provides TAP devices and packet sockets, and sleeve/port/netstack provides a
//     user-space TCP/IP stack.
//   - fastdp forwards frames in the kernel with VXLAN and Open vSwitch or a Linux bridge, and
//     fastdp/ipsec encrypts them with ESP. fastdp/tunnels adds both to a data plane.
//   - fastdp/hostnet attaches network namespaces to the overlay, and repairs the host's devices.
//   - fastdp/handover keeps sockets and devices open while a daemon restarts.
//   - fastdp/allow describes whom a workload may call, and who may call it.
//   - fastdp/hostnet/lists enforces rules from other sources, in the compiled form of fastdp/allow/acl.
//   - fastdp/resolvconf points the programs in a namespace at a DNS server.
//   - fastdp/balancer spreads the connections to a virtual address over containers.
//   - mesh/vswitch is the switch that sleeve and fastdp plug into.
//   - mesh/overlay has the interfaces for writing your own overlay or port.
//
// # Supporting packages
//
//   - odp controls the kernel's Open vSwitch datapath over generic netlink.
//   - crypto provides password-based session keys, encrypted streams and datagrams, and replay
//     protection. Its subpackage pake secures any net.Conn with a password.
//   - mesh/metrics converts the status of these components into samples for a monitoring system.
//
// Packages whose names end in "test", such as mesh/meshtest, provide fakes and simulations for
// your tests.
//
// The guide in docs/guides/sdk.md has an example for each task, and docs/guides/memberlist.md is for
// users of memberlist. The programs examples/ethernet and examples/containers are small but complete
// daemons, and examples/weaver is the reference daemon. All three speak the wire protocols of Weave
// Net 2.8.
package overweave
