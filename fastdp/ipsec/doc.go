// Package ipsec encrypts fastdp's VXLAN tunnels in the kernel, using ESP in transport mode.
//
// Package fastdp/tunnels sets it up whenever the mesh has a password. To do that yourself, create a [Protector]
// and pass it to fastdp:
//
//	kernel, err := ipsec.OpenKernel() // in the calling thread's network namespace
//	defer kernel.Close()
//	p, err := ipsec.New(ipsec.Config{Kernel: kernel})
//	err = p.Guard(6784) // before the tunnel device is created
//	go p.Run(ctx)
//	dp, err := fastdp.New(fastdp.Config{Protector: p, ...})
//
// The package builds on all systems. For tests without Linux or privileges, use the fake kernel in
// package ipsectest. The [protocol specification] describes the kernel state and the wire format, which
// is compatible with Weave Net 2.8.
//
// A program that calls [Protector.Protect] without the mesh must use a new session key for every
// connection, and must carry the key announcements over an authenticated channel. Otherwise an attacker
// can replay an announcement after a restart, and the kernel would reuse AES-GCM nonces.
//
// # Guarantees
//
//   - A guarded tunnel port never sends or accepts unencrypted packets, except for connections that
//     the mesh has deliberately left unencrypted. If a policy or security association is missing,
//     or the program is not running, packets are dropped. [Protector.Guard] installs this block
//     before anything else, and only [Protector.Release] and [Reset] remove it.
//   - No ICMP error quotes a decrypted packet.
//   - A decrypted packet is dropped unless its outer addresses and port match its security
//     association.
//   - Traffic keeps flowing while a connection is replaced or either end restarts. State left by a
//     closed tunnel or a previous run is kept for [Config.Hold], or until a new tunnel between the
//     same addresses replaces it. This also applies to unencrypted tunnels, which stay open for
//     that time after a restart.
//   - Keys are rotated without packet loss after [Config.RekeyAfter] or [Config.RekeyPackets], and
//     when the passwords of the mesh change. The key for packets sent to Weave Net 2.8 changes only
//     when the connection does.
//   - A key is never reinstalled, because that would reuse AES-GCM nonces, and an announcement that
//     repeats one of the last 4,096 keys is refused. If another program deletes an outbound
//     association, the Protector asks the remote peer for a new key. Weave Net 2.8 cannot supply a
//     new key, so its tunnel fails with [ErrLost] until the next connection.
//
// # Offload
//
// The kernel's modules esp4_offload and esp6_offload make ESP cheaper, but affect all IPsec on the host,
// so this package does not load them. If another program does, the Protector replaces its outbound
// associations to make use of them; see [snapshot.Tunnel.Offloaded].
//
// # Cleaning up
//
// All state stays in the kernel when the program exits. To remove it, delete the tunnel device and
// then call [Protector.Release], or [Reset] if no Protector is running.
//
// A program that starts without encryption should call Reset before it creates the tunnel device,
// because a previous run may have left the port blocked. Call [fastdp.RemoveTunnels] before Reset;
// otherwise leftover flows would send unencrypted packets once the block is gone.
//
// # Limitations
//
//   - Another program can flush or outrank the policies, or disable them with a sysctl. [Protector.Run]
//     restores flushed policies, and [Protection.Verify] detects the other cases, but packets are
//     exposed until then. Package fastdp/hostnet prevents that with firewall rules; without that
//     package, use [Protector.ObserveGuard].
//   - Relays see decrypted frames, and any member of the mesh can forge a frame's source. Packet
//     sizes and timing are visible on the wire.
//   - There is no UDP encapsulation for NAT traversal, so only the first peer behind an address gets
//     a tunnel. All packets in one direction share a single security association.
//   - A guarded UDP port is blocked for every program in the network namespace. Policies with a
//     priority value below 783100 take precedence over this package's policies.
//   - On old kernels, policies cannot see the ports of VXLAN packets. [Probe] detects this; links
//     must then use sleeve for encryption.
//
// [protocol specification]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-ipsec.md
package ipsec
