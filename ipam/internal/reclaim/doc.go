// Package reclaim decides when a peer may take over the address ranges of peers that have been
// unreachable for a long time.
//
// This is the protocol of release 0.6. It applies while a peer of that release owns a range. Otherwise
// package roster decides on reclaims, and a majority means a majority of its voters.
//
// The package does no I/O and has no clock. The caller passes the current state to a [Reclaimer],
// and carries out the [Effects] that it returns.
//
// # The problem
//
// The ring (package ring) divides the address space into ranges. Each range is represented by a
// token, which has an owner and a version. A peer allocates from its own ranges without asking any
// other peer, and normally only the owner may change a token. The ranges of a dead peer would
// therefore be unusable forever, unless another peer takes them over.
//
// However, an unreachable peer is not necessarily dead. It may be switched off, suspended or behind
// a partition, and it may return with an old ring in which it still owns the ranges. If it then
// allocated from them, the old and the new owner would hand out the same addresses. The protocol
// prevents that for a peer that rejoins the cluster. It cannot stop a peer that stays isolated; see the
// limits below.
//
// # Terms
//
//   - A peer grants a range when it hands a part of its free addresses to a peer that asks for them.
//   - The store is the file in which a peer keeps its ring and its promises across restarts.
//   - A majority is a set of peers that together own more than half of the address space, or
//     exactly half including the first address. Majorities count addresses rather than peers,
//     because the peers agree on the ring but have no agreed list of members.
//   - The delay is how long a peer must be unreachable before its ranges are reclaimed, by default one
//     day. If the peers are configured differently, they wait for the longest delay.
//   - The lease is how long a peer may rely on its ranges without contact with a majority. It is half of
//     the shortest delay, because the peer cannot be sure which delays the other peers know of.
//   - A peer is cut off once its lease has expired. It still allocates from its own ranges and
//     grants ranges, but it takes no part in reclaims.
//   - A peer is fenced when it reaches a majority after having been cut off, or when it restarts or
//     resumes and finds that its lease has expired. A fenced peer neither allocates addresses nor grants
//     ranges until a majority has confirmed its ring. Another peer confirms the ring simply by sending
//     its own ring, which the fenced peer merges. If no majority is reachable, the fenced peer
//     soon becomes cut off. Package liveness tracks both conditions.
//   - The epoch of a token is the high bits of its version. A reclaim increments the epoch, and
//     ordinary changes increment only the low bits.
//
// # The protocol
//
//  1. Detect. Each peer measures for itself how long each owner has been unreachable. Any message
//     from that owner resets the time. When the time reaches the delay, the reachable owner with
//     the lowest name becomes the proposer, provided that it has been able to reach a majority
//     throughout the delay.
//  2. Collect. The proposer fetches the ring from every reachable peer, and waits until all of them
//     have responded. It thereby learns of ranges that the unreachable peers granted before they
//     disappeared. Those ranges have a new owner, and must not be reclaimed.
//  3. Propose. The proposer announces a [Proposal], which consists of a round number, the peers to
//     reclaim, and the number of epochs by which their tokens will advance.
//  4. Promise. Another peer agrees if it too has found all of the listed peers unreachable for the
//     whole delay, if it is neither cut off nor fenced, and if it has not made a conflicting
//     promise. It stores its promise, and then announces it.
//  5. Commit. Once the proposer and the peers that have promised form a majority, the proposer
//     makes itself the owner of the listed peers' tokens, moves the tokens to the new epoch, and
//     broadcasts the ring. It then allocates nothing for five seconds (the hold-down), so that
//     other peers can claim addresses that they already use in those ranges. If a listed peer
//     returns before the commit, the proposer withdraws the proposal instead. In both cases it
//     starts a new, empty round.
//
// A promise is a lock on the listed peers, and has no timeout. While a peer (the voter) holds it, it
// refuses other proposers' proposals about those peers, it does not grant ranges to those peers,
// and its ring does not count as a confirmation for them. The voter drops the promise when it sees
// a later round of the same proposer, or when the proposer has itself been reclaimed.
//
// If the proposer disappears, the voters cannot know whether it has committed, so they keep their
// promises. Either the proposer returns, or it stays unreachable for the delay as well. In the
// second case, the next proposer reclaims the first proposer together with the listed peers. If the first
// proposal would advance the tokens by n epochs, the second advances them by n+1, so that it wins even if
// the first was committed. This is the only kind of proposal that overrides a promise.
//
// A reclaim makes all peers send their rings, and pauses allocation on the proposer. After a
// commit, the proposer therefore waits for an eighth of the delay, or ten minutes if that is
// shorter, and then reclaims in one proposal all peers whose delay has run out in the meantime.
//
// # Invariants
//
// Together, these invariants ensure that a peer which rejoins the majority never allocates from a
// range that was reclaimed. Most of them follow from the fact that any two majorities have a peer
// in common.
//
//  1. A peer is cut off before it is reclaimed. Every peer in the majority that agreed has had no
//     contact with it for the whole delay. Any majority that it could have reached includes one of
//     those peers, so it has not reached a majority for the whole delay either, and it considers
//     itself cut off after half of that time. The other half is a margin for the time that it takes
//     to detect a failure.
//  2. A returning peer learns of the reclaim before it uses its ranges. By invariant 1 it is
//     fenced, and needs confirmations from a majority. That majority includes a peer that agreed to
//     the reclaim. If this voter still holds its promise, its ring does not count. If the voter has
//     dropped the promise because of the proposer's next round, it has also merged the proposer's ring,
//     which came in the same message. The voter's ring then shows the reclaim to the returning peer.
//  3. A reclaim overrides every change that the old owner made without the majority's knowledge.
//     Such changes stay in the old epoch. A merge prefers the higher version, and therefore the new
//     epoch, however often the old owner has changed the token. A merge also drops tokens of an
//     older epoch that lie inside the reclaimed range, which undoes any grants from that range.
//     An old owner with addresses in use postpones that part of the merge until it has requested them
//     from the new owner; see conflict.Disputes. Apart from that delay, merges remain commutative.
//  4. Passing a range to another peer does not evade invariant 1. A peer that has lost contact with the
//     majority may still grant ranges. All peers in such a minority therefore
//     adopt the earliest last contact among them, so the recipient is cut off no later than the donor.
//     Two special cases follow. A peer that does not take part in reclaims, such as Weave Net, would
//     ignore that time, so it gets no range in a minority. A peer that has lost its store does not know
//     the time, so it transfers no range until it reaches a majority.
//  5. Two reclaims of the same peer never tie. The majorities of two proposers have a voter in
//     common, and that voter agrees to the second proposal only if the first proposal has ended, or
//     if the second proposal also reclaims the first proposer and uses a later epoch. If the first
//     proposer had committed without anyone noticing, the later epoch overrides its reclaim.
//
// A peer that has lost its ranges does not necessarily lose its addresses. It requests each address
// from the new owner, which grants the address unless it has allocated it in the meantime. A refused
// address is a duplicate, and the allocator reports it to the program, which must replace it.
//
// # Limits
//
// Duplicates are possible, and are then detected as above, in these cases:
//
//   - A peer stays isolated for longer than the delay, and its addresses are in use. It keeps allocating,
//     because the survivors of a cluster that has lost its majority must be able to work.
//   - A proposer commits, but crashes before any peer learns of the commit. A listed peer returns before
//     the proposer is reclaimed, so the next proposal omits it, and the voters drop their promises without
//     knowing the outcome. Invariant 2 then fails. If the first proposer ever returns, its commit takes
//     effect late. The listed peer keeps its addresses if it is reachable at that moment.
//
// A reachable peer that never sends its ring blocks all reclaims, which [Reclaimer.Obstacle] reports.
package reclaim
