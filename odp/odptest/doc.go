// Package odptest provides a fake kernel for tests of programs that use package odp. It speaks the
// netlink protocol, keeps datapaths, vports, flows, meters, connection limits and tunnel devices in
// memory, and can inject errors and losses. It runs on any operating system, needs no privileges, and
// works in a testing/synctest bubble, whose clock then refills the meters.
//
//	k := odptest.New()
//	c, err := odp.Open(ctx, odp.Config{Dial: k.Dial})
//
// To test your flows, pass a frame to [Kernel.Inject] and examine the outputs. To test an upcall
// handler, call [Kernel.Miss] and examine [Kernel.Executed]. A [Network] connects the tunnels of
// several kernels.
//
// The fake refuses the requests that Linux refuses, with the same errno. Examples are overlapping
// flows, actions that do not fit the match, port numbers out of range, and two tunnel vports on one
// UDP port. It does not repeat the checks that package odp makes before it sends a request. For a
// flow or a packet, [odp.OpError.Message] gives the reason, which Linux writes only to its log.
//
// # Differences from Linux
//
// A test sends random requests to the fake and to Linux, and allows only these differences:
//
//   - Devices: The fake has no network devices besides its vports, its tunnel devices and "lo". An
//     [odp.Netdev] vport may name any device, so you need not create the device first. No other
//     program uses a name or a UDP port. Only internal vports start down, and they work nevertheless.
//     [odp.Conn.DeleteDevice] removes the device's vport at once, whereas Linux does so a moment later.
//   - Features: The fake accepts every key, action, vport type and datapath feature that package odp
//     knows, and any conntrack helper. A real kernel may lack some of them, and may limit the size of
//     an action list or the number of upcall sockets. Its limit for meters depends on its memory.
//   - Dumps: The fake returns a flow as you wrote it, and lists flows in the order of their creation.
//     Linux uses no particular order, adds wildcards for metadata, and clears the wildcarded bits in
//     the match of a flow that has a UFID.
//   - Counters: Only the methods of [Kernel] update the statistics of flows, meters and datapaths. The
//     statistics of vports and masks, the interface indexes of vports, the numbers of connections and
//     the times of use are zero.
//   - Overlaps: If several flows cover the key of a new flow, Linux compares the new flow with any of
//     them, so [odp.Conn.PutFlow] may or may not fail. The fake always picks the same flow.
//   - Key comparison: To decide whether two matches are the same, the fake compares all keys. Linux
//     may overlook a mark, a priority or a conntrack key that only the installed flow has.
//   - Execution: [odp.Conn.Execute] validates and records the actions, but follows only Output and the
//     tunnel of a Set. Linux also reports errors that occur while the actions run, such as a
//     truncated header.
package odptest
