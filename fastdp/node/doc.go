// Package node puts a Linux host on an overlay network, and attaches containers and virtual machines to it.
//
//	n, err := node.Join(ctx, node.Config{Dir: "/var/lib/agent", Peers: []string{"192.0.2.1"}, Password: secret})
//	defer n.Close()
//	w, err := n.Attach(ctx, node.Request{ID: "web1", NetNS: "/run/netns/web1", Names: []string{"web"}})
//	fmt.Println(w.Addresses, "nameserver", w.Resolver)
//
// A [Node] is encrypted, forwards frames in the kernel where it can, allocates addresses, answers DNS queries,
// isolates named networks and balances services. It is a full peer in a cluster of weaver daemons, which are
// built on this package. Package station is its counterpart for a program without privileges, and package
// nodetest runs nodes in unit tests.
//
// # Restarts
//
// Workloads stay attached when the node is closed or its process is killed. The next [Join] with the same
// [Config.Dir] adopts them, and it is safe but not necessary to attach them again. Their packets keep flowing in
// between if the kernel forwards them. With a password, that needs a kernel with ESP. Status().Host has the mode in
// use, and the reason for a fallback to user space.
//
// A workload whose namespace disappears loses its names at once, and its addresses after [Settings.Grace]. If it
// is attached again with the same ID before that, it keeps its addresses. This also holds after a reboot, unless
// the host was away for so long that another host has reused an address.
//
// # Requirements
//
// The process needs CAP_NET_ADMIN, CAP_NET_RAW and CAP_SYS_ADMIN, and CAP_NET_BIND_SERVICE for DNS. The host is the
// network namespace of the process. Peers use TCP and UDP port 6783, and kernel tunnels use UDP port 6784. On
// systems other than Linux, the package compiles, nodetest works, and Join fails with [errors.ErrUnsupported].
//
// Before Linux 5.11, the eBPF programs of access rules and tunnels count against RLIMIT_MEMLOCK. The package does not
// change the limits of the process, so lift that limit yourself, for example with LimitMEMLOCK=infinity in a systemd unit.
package node
