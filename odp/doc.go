// Package odp controls the Linux kernel's Open vSwitch datapath over generic netlink, in pure Go.
// It supports datapaths, vports, flows with all of the kernel's keys and actions, upcalls, meters,
// connection limits and change notifications.
//
// This program, which needs root, creates a datapath with a port, and installs a flow that forwards
// ARP frames from that port to port 0, the datapath's own device:
//
//	package main
//
//	import (
//		"context"
//		"fmt"
//
//		"github.com/overweave/overweave/odp"
//	)
//
//	func main() {
//		ctx := context.Background()
//		c := must(odp.Open(ctx, odp.Config{}))
//		defer c.Close()
//		dp := must(c.CreateDatapath(ctx, odp.DatapathSpec{Name: "dp0"}))
//		defer c.DeleteDatapath(ctx, dp.Index)
//		port := must(c.CreateVport(ctx, dp.Index, odp.VportSpec{Name: "port1", Type: odp.Internal}))
//		arp := odp.Match{odp.Exact(odp.InPort(port.Number)), odp.Exact(odp.TypeARP)}
//		if err := c.PutFlow(ctx, dp.Index, odp.Flow{Match: arp, Actions: []odp.Action{odp.Output(0)}}); err != nil {
//			panic(err)
//		}
//		fmt.Println(must(c.GetFlow(ctx, dp.Index, odp.Flow{Match: arp})))
//	}
//
//	func must[T any](v T, err error) T {
//		if err != nil {
//			panic(err)
//		}
//		return v
//	}
//
// It prints:
//
//	in_port(1),eth(),eth_type(0x0806), packets:0, bytes:0, actions:0
//
// To attach an existing device such as eth1, use the type [Netdev]. To receive the packets that
// match no flow, call [Conn.OpenUpcalls] and set [VportSpec.UpcallPIDs].
//
// The package makes no forwarding decisions and does not support hardware offload (tc flower).
// Package odptest provides a fake kernel for tests.
//
// A datapath is a switch inside the kernel, and a vport is one of its ports. A flow pairs a match on
// a packet's headers with a list of actions. The kernel passes a packet that matches no flow to a
// netlink socket in user space, which is called an upcall. A "PID" is the port ID of such a socket,
// not a process ID. Most requests require CAP_NET_ADMIN.
//
// # Types
//
//   - A [Conn] sends requests to the kernel. It is safe for concurrent use and starts no
//     goroutines.
//   - A [Flow] consists of a [Match] and a list of [Action] values. Build the fields of a Match by
//     passing keys such as [InPort], [Ethernet] and [IPv4] to [Exact], [Masked] or [Any].
//     Prerequisite headers are added automatically.
//   - A [Batch] sends many requests in one system call.
//   - An [UpcallReader] receives packets that match no flow, without allocating.
//   - An [EventReader] receives change notifications.
//   - A [Notation] formats and parses flows in ovs-dpctl syntax.
//
// # Errors
//
// When the kernel rejects a request, the error is an [OpError]. Use errors.Is to compare it with
// os.ErrNotExist, os.ErrExist, os.ErrPermission or an errno such as syscall.EBUSY.
//
// Two other types explain failures for which the kernel would return only an errno. A [FlowError]
// describes an invalid match or action. An [UnsupportedError] names a missing kernel feature, which
// the Conn probes for after a request has failed. Requests in a [Batch] report only the errno; for
// a better diagnosis, call [Conn.Probe] first or send the request separately.
//
// Every request has a deadline. A Conn remains usable after a timeout and discards the late
// response.
//
// Unknown attributes from newer kernels are preserved and printed.
//
// # Kernel versions
//
// The package requires Linux 4.20 and probes for newer features; see [Conn.Probe]. Older kernels
// mostly work, with these differences:
//
//   - Before 4.20, notifications report modified datapaths and vports as [Created].
//   - Linux 4.5 may create a [VXLAN] vport whose UDP port is already in use and leave its device
//     down; see [Conn.RaiseDevice].
//   - Linux 4.3 dumps set-tunnel actions in a different format, so such flows are returned with a
//     [DecodeError].
//   - Before 4.0, flows have no identifiers, and deleting a flow by UFID alone deletes every flow.
//     Check [FeatureUFID] first.
//
// Other programs can overwrite a datapath's user features; ovs-dpctl does so whenever it opens a
// datapath. A datapath that uses [PerCPU] dispatch is not affected, so prefer PerCPU if the kernel
// supports it. [Conn.Subscribe] reports such changes.
//
// # Netlink
//
// The package uses github.com/mdlayher/genetlink only to look up the netlink families, because that
// library allocates a buffer for every message. A Batch encodes all of its requests into one
// buffer, and an UpcallReader decodes packets in place.
package odp
