/* A model of package roster, with the lease of package liveness. TestModel checks it with spin.
 *
 * Peers A, B and X are the first voters, and G is a newcomer. The model follows one address, which X owns at
 * first. X may grant it to G. Any voter may lose its vote, any owner may be listed as absent and then be
 * reclaimed. B may leave, or die and be removed with rmpeer, and one voter may lose its disk.
 *
 * The model covers what rmpeer does to votes. That the removed peer's ranges are taken only once is the
 * operator's promise. A peer that has decided alone neither dies nor loses its disk, because no protocol
 * can recover a decision whose only copy is lost. A peer that has lost its disk notices that before it votes,
 * and does not found a cluster of its own with new peers.
 *
 * A message is a peer's whole stored state. No message has to be delivered, and a proposer may stop at any
 * step, so the model includes partitions, crashes and stalled disks.
 *
 * Time is abstracted. When a reclaim delay passes, all leases expire and all listed peers become due. A peer
 * renews its lease as a fenced peer does, by collecting confirmations.
 *
 * Properties:
 *   1. Each generation is decided once, so two reclaims never tie.
 *   2. No two peers with valid leases both own the address.
 *   3. A peer with a valid lease never owns the address in an older epoch than an earlier user did.
 *
 * These flags bound the search:
 *   BALLOTS    the number of ballots, which A and B propose
 *   DELAYS     how often a reclaim delay passes
 *   GRANT      whether X may grant the address to G
 *   LEAVE      whether B may leave, and resign without a ballot
 *   COUNCIL    whether silent voters may keep their seats, and other peers may be refused a seat
 *   RMPEER     whether B may die, and be removed at A
 *   WIPE       the peer that may lose its disk: B or X
 *   GOSSIP     whether any peer may receive any peer's state; otherwise there are only the requests and
 *              responses of ballots and confirmations, and messages about a new owner or a resignation
 *
 * Each of these flags removes a safeguard, and must produce an error:
 *   NOQUORUM   a proposer decides without a majority
 *   NOFINISH   a proposer ignores a value that an earlier ballot may have decided
 *   NOBUSY     a lease is renewed while a ballot is open
 *   NOLISTED   a listed peer renews its lease
 *   NOINHERIT  the recipient of a grant keeps its own lease
 *   NOBALLOT   rmpeer removes a vote although other peers are unreachable too
 *   NOABSTAIN  a voter that has lost its disk votes at once
 */
#define N 4
#define A 0
#define B 1
#define X 2
#define G 3
#ifndef BALLOTS
#define BALLOTS 3
#endif
#ifndef DELAYS
#define DELAYS 1
#endif
#ifndef GOSSIP
#define GOSSIP 0
#endif
#ifndef GRANT
#define GRANT 1
#endif
#ifndef LEAVE
#define LEAVE 0
#endif
#ifndef COUNCIL
#define COUNCIL 0
#endif
#ifndef RMPEER
#define RMPEER 0
#endif
#ifndef WIPE
#define WIPE N
#endif

#define BIT(p) (1 << (p))
#define HAS(m, p) (((m) >> (p)) & 1)
#define COUNT(m) (HAS(m, 0) + HAS(m, 1) + HAS(m, 2) + HAS(m, 3))
#define JUNIOR(m) (HAS(m, 3) -> 8 : (HAS(m, 2) -> 4 : (HAS(m, 1) -> 2 : 1)))
#define COUNTED(m) (COUNT(m) % 2 -> (m) : (m) & ~JUNIOR(m))
#define VOTERS(p) (voters[p] & ~(HAS(knowsLeft, p) -> BIT(B) : 0))
#define MAJORITY(p, m) (2 * COUNT((m) & COUNTED(VOTERS(p))) > COUNT(COUNTED(VOTERS(p))))

/* A token is 8 * epoch + 4 * granted + owner, so the higher token wins a merge. */
#define OWNER(t) ((t) & 3)
#define EPOCH(t) ((t) >> 3)

/* A ballot is 4 * round + proposer. */
#define PROPOSER(b) ((b) & 3)

/* The stored state of each peer. */
byte token[N] = X;
byte generation[N], voters[N] = 7, listed[N], due[N];
byte promised[N], accepted[N];
byte nextVoters[N], nextListed[N], nextToken[N]; /* the accepted value */
byte knowsLeft;                                  /* the peers that know that B has resigned */

/* The volatile state of each peer. */
byte answered[N]; /* the peers that have answered the current phase of its ballot; 0 without a ballot */
byte confirmed[N];
byte leases = 15;
bool abstains; /* the peer WIPE withholds its roster and its ballots */
byte heard;    /* the peers whose state it has merged meanwhile */

bool dead, wiped;
byte decidedAlone;

byte ballots, delays, usedEpoch;
byte decidedVoters[BALLOTS + 1], decidedListed[BALLOTS + 1], decidedToken[BALLOTS + 1];
byte k, m; /* scratch; zero between steps */

inline closeBallots(c) {
  promised[c] = 0; accepted[c] = 0; nextVoters[c] = 0; nextListed[c] = 0; nextToken[c] = 0;
  answered[c] = 0; confirmed[c] = 0
}

#ifdef NOABSTAIN
#define ABSTAINS(p) 0
#else
#define ABSTAINS(p) (p == WIPE && abstains)
#endif

inline mergeRing(a, b) {
  if
  :: token[a] > token[b] ->
     token[b] = token[a];
     if
     :: token[b] == 4 + G -> /* the recipient, and any relay, inherits the donor's last contact */
#ifndef NOINHERIT
        leases = (HAS(leases, a) -> leases : leases & ~BIT(b));
#endif
        confirmed[b] = 0
     :: else
     fi
  :: else
  fi
}

inline mergeRoster(a, b) {
  knowsLeft = knowsLeft | HAS(knowsLeft, a) << b;
  if
  :: generation[a] > generation[b] ->
     if
     :: HAS(voters[a] & ~voters[b], b) && !promised[b] -> /* a seat for which it has not answered a ballot */
        assert(b == WIPE && wiped);
        abstains = true
     :: else
     fi;
     generation[b] = generation[a]; voters[b] = voters[a]; listed[b] = listed[a]; due[b] = 0;
     closeBallots(b)
  :: else
  fi;
  if
  :: generation[a] == generation[b] ->
     due[b] = due[b] | due[a];
     if :: promised[a] > promised[b] -> promised[b] = promised[a]; answered[b] = 0 :: else fi;
     if
     :: accepted[a] > accepted[b] ->
        accepted[b] = accepted[a];
        nextVoters[b] = nextVoters[a]; nextListed[b] = nextListed[a]; nextToken[b] = nextToken[a]
     :: else
     fi;
     if
     :: answered[b] && promised[a] == promised[b] && (accepted[b] != promised[b] || accepted[a] == promised[b]) ->
        answered[b] = answered[b] | BIT(a)
     :: else
     fi
  :: else
  fi
}

/* Peer b merges the state of peer a. */
inline merge(a, b) {
  mergeRing(a, b);
  if :: !ABSTAINS(a) -> mergeRoster(a, b) :: else fi;
  if
  :: ABSTAINS(b) ->
     heard = heard | BIT(a) | BIT(b);
     if
     :: !HAS(VOTERS(b), b) || ((VOTERS(b) | nextVoters[b]) & ~heard) == 0 -> abstains = false; heard = 0
     :: else
     fi
  :: else
  fi
}

#ifdef NOBUSY
#define QUIET(p) 1
#else
#define QUIET(p) (promised[p] == 0)
#endif
#ifdef NOLISTED
#define UNLISTED(p) 1
#else
#define UNLISTED(p) !HAS(listed[p], p)
#endif
#ifdef NOQUORUM
#define QUORUM(p) (answered[p] != 0)
#else
#define QUORUM(p) (answered[p] && MAJORITY(p, answered[p]))
#endif
#ifdef NOFINISH
#define UNFINISHED(p) 0
#else
#define UNFINISHED(p) accepted[p]
#endif
#define PRESENT(p) (p != B || !HAS(knowsLeft, B) && !dead)
#define SENDS(a, b) ((a != B || !dead) && (GOSSIP || OWNER(token[a]) == b && token[a] > token[b] || !PRESENT(a) || ABSTAINS(b)))
#define USES(p) (HAS(leases, p) && OWNER(token[p]) == p)

active proctype cluster() {
  byte p, q;
end:
  do
  :: atomic {
    select(p : 0 .. 3);
    if
    :: PRESENT(p) ->
       select(q : 0 .. 3);
       if
       :: d_step { q != p && SENDS(q, p) -> printf("%d receives from %d\n", p, q); merge(q, p) }
       :: d_step {
            q != p && PRESENT(q) && answered[p] && !HAS(answered[p], q) ->
            printf("%d asks %d to vote\n", p, q);
            merge(p, q); merge(q, p)
          }
       :: d_step {
            q != p && PRESENT(q) && !HAS(leases, p) && OWNER(token[p]) == p ->
            printf("%d asks %d to confirm\n", p, q);
            merge(p, q); merge(q, p);
            confirmed[p] = confirmed[p] | (ABSTAINS(q) -> 0 : BIT(q))
          }
       :: skip
       fi
    :: d_step {
         !HAS(leases, p) && OWNER(token[p]) == p && !ABSTAINS(p) &&
         MAJORITY(p, confirmed[p] | BIT(p)) && QUIET(p) && UNLISTED(p) ->
         printf("%d renews its lease\n", p);
         leases = leases | BIT(p); confirmed[p] = 0
       }
    :: d_step {
         /* The code lets only voters propose. That restriction matters only if a disk is lost. */
         p < X && PRESENT(p) && !ABSTAINS(p) && ballots < BALLOTS && (HAS(VOTERS(p), p) || WIPE == N) ->
         printf("%d begins a ballot\n", p);
         ballots++; promised[p] = (promised[p] | 3) + 1 + p; answered[p] = BIT(p)
       }
    :: PRESENT(p) && QUORUM(p) && accepted[p] != promised[p] ->
       if
       :: m = answered[p]
       :: COUNCIL -> m = answered[p] | VOTERS(p)          /* silent voters keep their seats */
       :: COUNCIL -> m = answered[p] & VOTERS(p) | BIT(p) /* the other peers are on probation */
       fi;
       d_step {
         if
         :: UNFINISHED(p)
         :: else -> /* a silent owner is listed */
            nextVoters[p] = m;
            nextListed[p] = BIT(OWNER(token[p])) & ~answered[p];
            nextToken[p] = 0;
            if
            :: nextListed[p] & due[p] -> nextToken[p] = 8 * (EPOCH(token[p]) + 1) + p; nextListed[p] = 0
            :: else
            fi
         fi;
         printf("%d proposes voters %d, listed %d, token %d\n", p, nextVoters[p], nextListed[p], nextToken[p]);
         accepted[p] = promised[p]; answered[p] = BIT(p); m = 0
       }
    :: d_step {
         PRESENT(p) && QUORUM(p) && accepted[p] == promised[p] ->
         printf("%d decides\n", p);
         if :: (RMPEER && p == B || p == WIPE) && MAJORITY(p, BIT(p)) -> decidedAlone = decidedAlone | BIT(p) :: else fi;
         k = generation[p] + 1;
         assert(!decidedVoters[k] ||
           decidedVoters[k] == nextVoters[p] && decidedListed[k] == nextListed[p] && decidedToken[k] == nextToken[p]);
         decidedVoters[k] = nextVoters[p]; decidedListed[k] = nextListed[p]; decidedToken[k] = nextToken[p];
         generation[p] = k; voters[p] = nextVoters[p]; listed[p] = nextListed[p]; due[p] = due[p] & listed[p];
         if :: nextToken[p] > token[p] -> token[p] = nextToken[p] :: else fi;
         closeBallots(p)
       }
    :: d_step { GRANT && p == X && token[X] == X -> printf("%d grants to %d\n", X, G); token[X] = 4 + G; confirmed[X] = 0 }
    :: d_step { GRANT && p == G && OWNER(token[G]) != G -> leases = leases | BIT(G) } /* a newcomer has a fresh lease */
    :: d_step { LEAVE && p == B && PRESENT(B) -> printf("%d leaves\n", B); knowsLeft = BIT(B); answered[B] = 0 }
    :: d_step { RMPEER && p == B && PRESENT(B) && !HAS(decidedAlone, B) -> printf("%d dies\n", B); dead = true; answered[B] = 0 }
    :: d_step {
         /* A ballot ends the vote of a removed peer, as it does for any silent voter. The exception is this step,
          * in which no other peer is missing, and A has collected all their states. */
         p == A && dead && !HAS(knowsLeft, A) ->
         printf("%d removes the vote of %d\n", A, B);
#ifndef NOBALLOT
         merge(X, A); merge(G, A);
#endif
         knowsLeft = knowsLeft | BIT(A)
       }
    :: d_step {
         p == WIPE && !wiped && !HAS(decidedAlone, p) ->
         printf("%d loses its disk\n", p);
         token[p] = X; generation[p] = 0; voters[p] = 7; listed[p] = 0; due[p] = 0;
         closeBallots(p);
         leases = leases & ~BIT(p); wiped = true; abstains = true
       }
    :: d_step {
         p == 0 && delays < DELAYS && (listed[A] | listed[B]) ->
         printf("a delay passes\n");
         delays++; leases = 0;
         for (k : 0 .. 3) { due[k] = listed[k]; confirmed[k] = 0 }
         k = 0
       }
    :: skip
    fi;
    d_step {
      for (k : 0 .. 3) {
        if
        :: USES(k) -> m++; assert(m == 1); assert(EPOCH(token[k]) >= usedEpoch); usedEpoch = EPOCH(token[k])
        :: else
        fi
      }
      p = 0; q = 0; k = 0; m = 0
    }
  }
  od
}
