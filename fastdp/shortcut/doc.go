// Package shortcut speeds up a [fastdp.Datapath] on a Linux bridge with eBPF. One program redirects
// frames from a container straight to the VXLAN device, and another moves frames from the tunnel
// straight into the container's network namespace.
//
//	s, err := shortcut.New(shortcut.Config{Subnets: func() []netip.Prefix { return subnets }})
//	d, err := host.NewDatapath(fastdp.Config{Forwarder: forwarder, Shortcut: s})
//	go s.Run(ctx)
//	go d.Run(ctx)
//
// The shortcut needs Linux 6.6, CAP_BPF and CAP_NET_ADMIN. Without them all frames take the bridge,
// and [Shortcut.Status] says why.
//
// # Which frames take the shortcut
//
// The shortcut carries unfragmented IPv4 packets without options, and TCP and UDP over IPv6, between
// a container and another host, if both addresses are in one of [Config.Subnets]. It leaves out ports
// that are not veth devices, are isolated, or have a queueing discipline or another agent's tc filter or
// tcx program.
//
// These frames bypass netfilter. The shortcut therefore reads the host's nftables rules, and is
// active only while it can prove that they accept all such packets without translating, marking or
// logging them. Docker's rules pass this check. Network policies and kube-proxy's
// rules do not, and neither do legacy iptables, legacy ebtables or IPVS. The shortcut also pauses
// while a program such as tcpdump captures on the bridge or on a container's port.
//
// The programs enforce the isolation of named networks themselves; see [Config.Networks]. The spoof guard
// of package hostnet runs before them. A port that has this guard only in nftables, as with NoBackstop, does not
// send through the shortcut.
//
// # Which containers use the shortcut
//
// A container gets the shortcut within a second or two of its first frame to or from another host, and
// keeps it until it has been idle for a minute. Idle containers cause no kernel requests. All active
// containers receive through the shortcut, and the 64 busiest also send through it, because the kernel
// is slow to attach and detach the program for that direction.
//
// # Tunnel packets
//
// For each unencrypted IPv4 tunnel and each direction, the shortcut also checks what the host's IP stack
// would do with the outer packets. If no firewall rule, IPsec policy, routing rule or tc setting could
// affect them, the programs add or remove the VXLAN headers themselves, and the packets bypass the stack.
// The counters of firewall rules then miss those packets. [Shortcut.LinkReason] says why a tunnel
// still passes the stack.
//
// # Lifetime
//
// The programs are detached when Run returns or the process exits. If the process freezes, they
// stop redirecting within five seconds. The bridge then forwards the frames, so nothing needs to be
// cleaned up.
//
// # Limits
//
//   - A new nftables rule stops the shortcut when the kernel's notification arrives, which is
//     shortly after the rule has taken effect. Other changes, such as legacy filters, sysctls,
//     captures and tcx programs, are noticed within a second. Call [Shortcut.Refresh] if you
//     need to be sure.
//   - Conntrack misses the packets that take the shortcut. Rules that are added later see those
//     connections as new or invalid. Use [Config.Veto] if you read flows from conntrack.
//   - The shortcut serves up to 2,048 active MAC addresses, and 4,096 subnets of each IP version.
//   - Other eBPF programs on netfilter or cgroup hooks are not detected.
package shortcut
