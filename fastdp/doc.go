// Package fastdp carries Ethernet frames between peers in the Linux kernel. An Open vSwitch
// datapath acts as the host's switch, and VXLAN tunnels lead to the other peers. User space sees
// only the frames that match no flow.
//
// This program uses package [github.com/overweave/overweave/fastdp/node] to set up an encrypted network
// with a datapath, and attaches a TAP device for a virtual machine. Run it with "sudo unshare --net",
// because it would take over, and then remove, the devices of an installed weaver or Weave Net:
//
//	package main
//
//	import (
//		"context"
//		"crypto/rand"
//		"fmt"
//		"os"
//
//		"github.com/overweave/overweave/fastdp/node"
//	)
//
//	func main() {
//		ctx := context.Background()
//		c := node.Config{Dir: must(os.MkdirTemp("", "node")), Password: rand.Text()}
//		defer os.RemoveAll(c.Dir)
//		n := must(node.Join(ctx, c))
//		defer node.Reset(ctx, c) // otherwise the kernel keeps forwarding after the program exits
//		defer n.Close()
//
//		vm := must(n.Attach(ctx, node.Request{ID: "vm1", TAP: true, DHCP: true, Names: []string{"db"}}))
//		fmt.Println(vm.Port, vm.Addresses[0].Masked(), n.Status().Host.Mode)
//	}
//
//	func must[T any](v T, err error) T {
//		if err != nil {
//			panic(err)
//		}
//		return v
//	}
//
// It reports the device for the hypervisor, the guest's subnet and the forwarding mode. On a kernel
// with Open vSwitch and ESP, it prints:
//
//	vethweplpmi6hun 10.32.0.0/12 bridged_fastdp
//
// To connect several hosts, give them the same password and a permanent directory, set
// node.Config.Peers, and leave out the call of Reset.
//
// # Usage
//
// To use this package without a node, list the Carrier of package fastdp/tunnels among the carriers of package
// mesh/dataplane. It builds a [Datapath] for the devices of a host, and encrypts its tunnels. If you create the
// devices yourself, write a carrier that passes the switch's forwarder to [New], and call [Datapath.AddPort].
//
// A [Datapath] provides two overlays. Overweave peers use "fastdp2", which is defined in [the
// fastdp2 specification], and Weave Net 2.8 peers use "fastdp". Package
// [github.com/overweave/overweave/fastdp/ipsec] provides a [Protector] that encrypts the tunnels.
//
// # Without Open vSwitch
//
// With [Config.Bridge], the datapath uses a Linux bridge and VXLAN devices instead, and speaks the
// same protocols. The kernel then forwards only known unicast between this host and its neighbours;
// the switch floods and relays through the same tunnels. Attach containers to the bridge instead of
// calling AddPort. Package fastdp/hostnet chooses the back end and creates the bridge.
//
// The sections below apply to both back ends, with the exceptions listed in [the design of kernel
// forwarding]: the bridge uses one path at a time, sends no ICMP errors, has no quotas of its own,
// and tests and changes the offloads of its sending device.
//
// # Guarantees
//
//   - Flows, ports and tunnels stay in the kernel when the program exits, and keep forwarding. The
//     next run adopts them.
//   - The kernel of a restarting peer keeps forwarding too, so flows to an unreachable peer are
//     kept for [Config.Hold]. For the same reason, frames stay in a direct tunnel for up to 5 s
//     after its connection has closed, although a relay has a route.
//   - A busy "fastdp2" link detects a failed path in less than a second if the peer supports fast
//     failover, and in 2.5 s otherwise.
//   - A change replaces only the affected flows. The flow table is never flushed.
//   - If another program changes or deletes ports, tunnel devices, features or the datapath, they
//     are repaired within [Config.Sweep]. Flows are repaired within twelve sweeps.
//   - A frame from a tunnel is dropped unless it has the outer addresses of a link and passes the
//     reverse-path check.
//   - A local port can have at most 4,096 MAC addresses. No port or neighbour can exhaust the flow
//     table or the slow path on its own, and heartbeats do not queue behind container traffic.
//   - The sender of a packet that is too big for a tunnel receives an ICMP error, even via relays.
//
// # Offloads
//
// Containers leave checksums and segmentation to the host's network interfaces, and some interfaces
// get them wrong for tunnelled packets. Each "fastdp2" link therefore sends a test frame every
// minute from the datapath's own device, which it brings up for the purpose. Any other frames that
// the host sends through that device are dropped unless [Config.HostPort] is set.
//
// If most links on a UDP port fail the test, tx-checksumming is turned off on the device
// vxlan-PORT, so that the kernel completes packets before they enter the tunnel. The setting lasts
// until the device is removed, even across restarts, and appears in [snapshot.Datapath] and
// [overlay.LinkStatus]. To undo it, stop the program and turn tx-checksumming on with ethtool. If
// the setting does not help, it is reverted, and the link stays on hold until it passes a test.
//
// # Limits
//
//   - "fastdp" links do not test offloads. If all peers run Weave Net and an interface has faulty
//     offloads, turn off tx-checksumming on the vxlan-PORT devices with ethtool.
//   - "fastdp" takes 25 s to detect a failure, because Weave Net sends a heartbeat only every 10 s.
//     It does not support IPv6 between hosts.
//   - A tunnel is tied to the addresses of its connection. If an address changes, frames use
//     another overlay until the mesh has reconnected.
//   - Outer UDP checksums are zero, as in Weave Net. No link can be established over a path that
//     drops such packets.
//   - Frames for peers that only another overlay reaches leave through [Config.UserPort]. If such
//     frames come from a tunnel, they take the slow path through user space, as do frames with more
//     than 600 destinations. Flooded frames also take it for a second or two after the set of these
//     peers has changed.
//   - Flows to unknown MAC addresses last one second. The slow path forwards at most 16,384 frames
//     per second, and drops and counts the rest.
//   - Kernels before 5.9 send no ICMP error for an oversized inner packet, so only missing
//     heartbeats reveal a small path MTU. Kernels before 4.16 do not report the device of a port,
//     so its settings are not repaired.
//
// [the fastdp2 specification]: https://github.com/overweave/overweave/blob/main/docs/protocol/fastdp2.md
// [the design of kernel forwarding]: https://github.com/overweave/overweave/blob/main/docs/design/kernel-forwarding.md
package fastdp
