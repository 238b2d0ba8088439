// Package roster lets the peers agree on which of them vote, which owners of address ranges are
// absent, and when the ranges of an absent owner are reclaimed.
//
// The package does no I/O and has no clock. The caller passes the current state to an [Elector], and
// carries out the [Effects] that it returns. Package reclaim defines the terms delay, lease, cut off,
// fenced and epoch. It also implements the protocol of release 0.6, which applies while the roster is
// inactive, that is, while it has no voters.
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
// # Earlier releases
//
// Release 0.7 gives every host a seat. All peers do the same while any member runs that release. It does not
// know leaves, so a leaf announces the role [Substitute], and then fills vacancies among three seats.
//
// Release 0.6 weighs votes by address space. A majority of the address space therefore decides the
// first roster, once all owners have announced that they know rosters. If a peer of an earlier release
// becomes an owner, the voters decide on an empty roster, as soon as the reachable peers own a majority of
// the address space again. A voter that was rolled back has forgotten its promises, and counts as resigned.
// An absent owner that returns with release 0.6 stays fenced while it is listed, because the other peers
// also announce their list as a promise in that release's protocol.
package roster
