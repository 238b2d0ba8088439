// Package roster lets the peers agree on which of them vote, which owners of address ranges are
// absent, and when the ranges of an absent owner are reclaimed.
//
// The package does no I/O and has no clock. The caller passes the current state to an [Elector], and
// carries out the [Effects] that it returns.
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
// prevents that for a peer that rejoins the cluster. A peer that stays isolated keeps allocating, because
// the survivors of a cluster that has lost its majority must be able to work.
//
// A peer that has lost its ranges requests each of its addresses from the new owner, which grants the
// address unless it has allocated it in the meantime. The allocator reports a refused address as a duplicate.
//
// # Terms
//
//   - A peer grants a range when it hands a part of its free addresses to a peer that asks for them.
//   - The store is the file in which a peer keeps its ring and its ballots across restarts.
//   - The delay is how long a peer must be unreachable before its ranges are reclaimed, by default one
//     day. If the peers are configured differently, they wait for the longest delay.
//   - The lease is how long a peer may rely on its ranges without contact with a majority. It is half of
//     the shortest delay. The other half is a margin for the time that it takes to detect a failure.
//   - A peer is cut off once its lease has expired. It still allocates from its own ranges and
//     grants ranges, but it reclaims nothing.
//   - A peer is fenced when it reaches a majority after having been cut off, or when it restarts or
//     resumes and finds that its lease has expired. A fenced peer neither allocates addresses nor grants
//     ranges until a majority has confirmed its ring. Another peer confirms the ring simply by sending
//     its own ring, which the fenced peer merges. Package liveness tracks both conditions.
//   - The epoch of a token is the high bits of its version. A reclaim increments the epoch, and
//     ordinary changes increment only the low bits. A reclaim therefore overrides every change that
//     the old owner has made without the majority's knowledge.
//
// # The roster
//
// A [Roster] lists the voters and the absent owners. Each voter has one vote, however many addresses
// it owns. If the number of voters is even, the most junior voter is not counted, so there are no ties.
//
// The voters are a council of the longest-lived hosts, five at most. When a voter becomes unreachable, a
// majority replaces the roster with the next generation, in which another host has the seat (dynamic voting).
// A cluster that replaces one host at a time thus keeps its majority. Seats are added only for hosts that
// have completed a probation, so short-lived hosts do not outvote the permanent hosts.
// Leaves have seats only while no such host is reachable.
//
// Each generation is decided by one instance of Paxos:
//
//  1. Prepare. A voter that sees a need for a change stores a [Ballot] that is higher than any ballot
//     it knows, and sends its state to the voters and the candidates. The voters take turns by
//     seniority, a few seconds apart, so a sick voter delays a change only briefly.
//  2. Promise. A peer merges each state that it receives, keeping the highest ballot and the value
//     of the highest accepted ballot. It stores the result, and sends it to the proposer.
//  3. Propose. Once a majority has sent back its ballot, the proposer accepts a [Value] and sends its
//     state again. If any earlier ballot has a value, the proposer must choose the latest such value.
//     Otherwise it chooses a roster in which every new voter is a peer that has responded.
//  4. Decide. Once a majority has sent back that value without a higher ballot, the value's roster
//     becomes current.
//
// A reclaim is a value that also contains a ring, in which the proposer owns the ranges of the
// reclaimed peers in a new epoch. The peer that decides the value merges that ring, and all peers gossip
// their roster together with their ring. Whoever knows a generation therefore knows its reclaims. If the
// proposer fails, the next proposer completes the same reclaim.
//
// The roster records how long each absent owner has been listed. Every running peer advances these
// ages and stores them, and a merge keeps the higher age. No single host has to outlive the delay.
//
// # Invariants
//
//  1. Each generation is decided once, so two reclaims never tie, and no reclaim takes effect late.
//  2. A peer with an outdated roster cannot mistake the former voters for a majority. Any majority
//     of them includes a peer that has accepted the next generation, and that peer shows either the
//     newer roster or an open ballot. A lease is not renewed while a ballot is open.
//  3. A peer is cut off before it is reclaimed. It does not renew its lease while it is listed as
//     absent, and by invariant 2 it cannot renew the lease without learning that it is listed. A
//     returning peer stays fenced until a later generation no longer lists it.
//  4. A grant does not evade invariant 3, because the recipient inherits the donor's last contact. A
//     fenced recipient sends its ring to the peers that confirm it, so every later ballot knows of the grant.
//     A peer that does not reclaim would ignore the last contact, so it gets no range in a minority.
//  5. A voter that leaves may resign without a ballot. Its last state spreads with its resignation,
//     so a peer that no longer counts the voter knows everything that the voter has promised. A dead
//     voter cannot resign, so its vote ends by a ballot, unless the operator has declared every missing peer dead.
//  6. A voter that has lost its store abstains until it has merged the states of all other voters. It
//     notices the loss when it receives its cluster's roster, so a roster that it has decided alone has a
//     low generation. A store that was restored from a backup cannot be recognized. It can help
//     an outdated minority to decide a roster of its own, and the later roster wins when the peers meet.
//
// The file reclaim.pml is a model of these rules, which TestModel checks exhaustively.
//
// # The first roster
//
// A new ring has no voters, and its peers have no agreed list of members. A majority then means peers that
// together own more than half of the address space, or exactly half including the first address. Such a
// majority decides the first roster, once all owners have announced a role. The same applies if all voters
// have resigned. Nothing is reclaimed until then.
//
// A voter that restarts with reclaiming disabled has forgotten its promises, and counts as resigned.
package roster
