// Package retain decides how long a kernel tunnel outlives its link. It has no kernel, goroutine or clock.
//
// A host's kernel keeps forwarding while its daemon restarts, crashes or freezes, so the end of a link does
// not prove that its tunnel is dead. A [Set] keeps one record for each tunnel. It takes events and the current
// time, and returns a [Snapshot] of the records and the next deadline. The record's entry in the table of
// paths then decides whether frames take the tunnel; see package retained.
//
// A record is in one of five states, which follow from the best path to its peer:
//
//	State      Best path                          Ends
//	inUse      this tunnel
//	absent     none that works
//	returning  another, while a tunnel is set up
//	settling   another                            after [SettleTime], in replaced
//	replaced   another, for good                  if the tunnel is chosen again, or its daemon may be frozen
//
// A replaced tunnel has no entry, but the kernel still accepts and reflects the peer's frames from it, because
// the peer may have decided otherwise. In every state, the record is deleted when its link has been gone for the
// hold time, or at once if the operator has removed the peer.
//
// docs/design/absence.md explains the reasons.
package retain
