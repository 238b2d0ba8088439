// Package flowlog records the connections that cross a Linux bridge: both ends, the protocol, the
// packets and bytes in each direction, and any address translation.
//
// A [Recorder] reads the kernel's connection tracking table, so it works with every overlay and
// copies no packets. It calls your function when a connection starts, when its counters change, and
// when it ends:
//
//	recorder, err := flowlog.New(flowlog.Config{
//		Bridge: "weave",
//		Select: func(r *flowlog.Record) bool { return subnet.Contains(r.Source.Addr) },
//		Report: func(u flowlog.Update) { fmt.Println(u.Source.Addr, u.Destination.Addr, u.Sent.Bytes) },
//	})
//	go recorder.Run(ctx)
//
// The Recorder knows only addresses. A [Record] also has fields for workload names and policy
// verdicts, which you can fill in before you store it or pass it to package ipfix. To test such
// code, call it with Update values of your own.
//
// # Requirements
//
// The process needs CAP_NET_ADMIN, which may be in a user namespace. The kernel needs
// nf_conntrack_netlink, nf_tables and br_netfilter; load br_netfilter before you call Run. Frames
// that bypass the bridge are not recorded, as in hostnet.ModeFastdp. On systems other than Linux,
// Run returns an error that wraps [errors.ErrUnsupported].
package flowlog
