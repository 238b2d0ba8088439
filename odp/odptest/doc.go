// Package odptest provides a fake kernel for tests of programs that use package odp. It speaks the
// netlink protocol, keeps datapaths, vports, flows, meters, tracked connections and tunnel devices in
// memory, and can inject errors and losses. It runs on any operating system, needs no privileges, and
// works in a testing/synctest bubble, whose clock then refills the meters and expires the connections.
//
//	k := odptest.New()
//	c, err := odp.Open(ctx, odp.Config{Dial: k.Dial})
//
// To test your flows, pass a frame to [Kernel.Inject] and examine the outputs. To test an upcall
// handler, call [Kernel.Miss] and examine [Kernel.Executed]. To test the eviction of idle flows,
// call [Kernel.SetLastUse]. A [Network] connects the tunnels of several kernels.
//
// The fake refuses the requests that Linux refuses, with the same errno. Examples are overlapping
// flows, actions that do not fit the match, port numbers out of range, and two tunnel vports on one
// UDP port. It does not repeat the checks that package odp makes before it sends a request. For a
// flow or a packet, [odp.OpError.Message] gives the reason, which Linux writes only to its log.
//
// # Connection tracking
//
// The [odp.CT] action tracks TCP, UDP and ICMP requests such as echo, over IPv4 and IPv6, so you can
// test a stateful firewall as the example does. The fake models zones and their limits, Commit and
// ForceCommit, marks, labels, the original tuple and [odp.CTClear]. After an [odp.Recirc], flows can
// match the states new, established, reply, related (for ICMP errors), invalid and tracked.
//
// The fake behaves like Linux with its default settings, which can be surprising:
//
//   - A packet with a wrong TCP, UDP or ICMP checksum is invalid, so give your frames checksums.
//   - A TCP window of zero, which is gopacket's default, admits no data. Give all of your TCP frames a
//     Window such as 65535, or [Kernel.Inject] may return an error for a later segment such as a FIN.
//   - IPv6 neighbour discovery is invalid, so let it bypass the CT action.
//   - A committed connection stays new until a reply arrives.
//   - A TCP segment with only the ACK flag can start a new connection.
//   - An idle UDP or ICMP connection expires after 30 seconds, or after 2 minutes if it is an answered
//     UDP connection that was in use for more than 2 seconds. A TCP connection expires after 10
//     seconds to 5 days, depending on its state.
//
// # Not modelled
//
// You can install flows that use the following features, but [Kernel.Inject] returns an error that
// names the feature when a frame needs it:
//
//   - Matches on MPLS, NSH and IPv6 extension headers, and the actions that Inject does not list.
//   - NAT, conntrack helpers and timeout policies.
//   - Tracking of IP fragments, truncated packets, ICMPv6 redirects, packets from a port to itself, and
//     other protocols such as SCTP.
//   - TCP window tracking. Segments must lie within the advertised window, without scaling, and must
//     not acknowledge unsent data or carry SACK blocks. A reset must have the expected sequence number.
//     A handshake in which all numbers are zero is accepted, as it is in Linux.
//   - TCP's simultaneous open, and the answer to a SYN within an existing connection.
//   - Committing a new connection separately for two clones of a packet.
//
// If [odp.Conn.Execute] meets such a feature in actions that include CT or Recirc, it succeeds as it
// does in Linux. The fake may then lack a connection, so every later CT action fails in Inject.
//
// The fake has no netfilter rules, conntrack events or sysctls, and no limit on the size of its table.
//
// # Differences from Linux
//
// A test sends random requests and packets to the fake and to Linux, and allows only these differences:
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
//   - Counters: Only the methods of [Kernel], and executed actions that include CT or Recirc, update
//     the statistics of flows, meters and datapaths. The statistics of vports and masks, the interface
//     indexes of vports and a meter's time of use are zero.
//   - Connection limits: A refused or closed connection stops counting towards its zone's limit at
//     once, whereas Linux may count it for a moment longer.
//   - CTClear: The fake clears the state of an invalid packet too, as Linux 6.1 does. Linux 5.10 leaves
//     such a packet invalid.
//   - Overlaps: If several flows cover the key of a new flow, Linux compares the new flow with any of
//     them, so [odp.Conn.PutFlow] may or may not fail. The fake always picks the same flow.
//   - Key comparison: To decide whether two matches are the same, the fake compares all keys. Linux
//     may overlook a mark, a priority or a conntrack key that only the installed flow has.
//   - Execution: [odp.Conn.Execute] validates and records the actions. Unless they include CT or
//     Recirc, it follows only Output and the tunnel of a Set. Linux also reports errors that occur
//     while the actions run, such as a truncated header.
package odptest
