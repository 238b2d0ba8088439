package ipam_test

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// joinLeaves starts leaves, each of which allocates an address.
func (w *world) joinLeaves(list ...int) {
	for _, i := range list {
		w.leaves[i] = true
		w.join(i)
	}
}

// becomeLeaf restarts a host as a leaf.
func (w *world) becomeLeaf(i int, tweak func(*ipam.Config)) {
	w.stop(name(i))
	w.leaves[i] = true
	w.start(i, tweak)
	w.pass(30 * time.Second)
}

func TestOfflineLeavesCostNoMajority(t *testing.T) {
	for servers, voters := range map[int][]int{1: {1}, 2: {1, 2}, 3: {1, 2, 3}} {
		inCluster(t, func(t *testing.T, w *world) {
			w.found(servers)
			w.joinLeaves(11, 12, 13, 14)
			w.pass(12 * time.Minute)
			w.requireVoters(voters...)

			for i := 11; i <= 14; i++ {
				w.kill(name(i))
			}
			w.pass(13 * time.Minute)
			require.Len(t, w.majorities(), servers)
			w.requireAllReclaimed()
		})
	}
}

func TestLeavesDoNotInheritSeats(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		w.joinLeaves(11, 12)

		for i := 3; i >= 2; i-- {
			w.kill(name(i))
			w.pass(2 * time.Minute)
		}
		w.requireVoters(1)
	})
}

func TestHostThatBecomesALeafHandsOverItsVote(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)

		w.becomeLeaf(1, soon(seed(1, 2, 3)))
		w.requireVoters(2, 3)

		w.becomeLeaf(2, soon(seed(1, 2, 3)))
		w.requireVoters(3)

		w.becomeLeaf(3, soon(seed(1, 2, 3)))
		w.requireVoters(1, 2, 3)
	})
}

func TestClusterOfLeaves(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		for i := 1; i <= 3; i++ {
			w.leaves[i] = true
			w.start(i, soon(consensus(3)))
		}
		w.allocate(w.nodes[name(1)], "job")
		w.joinLeaves(4)
		w.pass(6 * time.Minute)
		require.Len(t, w.majorities(), 4)

		w.kill(name(1))
		w.pass(13 * time.Minute)
		w.requireVoters(2, 3, 4)
		w.requireAllReclaimed()

		// A host that vanishes during its probation does not take the votes with it.
		w.join(10)
		w.pass(45 * time.Second)
		w.kill(name(10))
		w.pass(time.Minute)
		require.Len(t, w.majorities(), 3)

		w.join(11)
		w.pass(2 * time.Minute)
		w.requireVoters(11)
	})
}

// The lease is five minutes, so anti-entropy would tell a leaf too late that it is listed as absent.
func TestLeafRenewsAShortLeaseByAskingTheVoters(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)

		var deaf atomic.Bool
		w.leaves[11] = true
		leaf := w.join(11, func(c *ipam.Config) { c.Bus = deafBus{c.Bus, &deaf} })
		for range 30 {
			w.pass(30 * time.Second)
			require.False(t, leaf.Status().CutOff)
		}

		deaf.Store(true)
		w.pass(5*time.Minute + 10*time.Second)
		require.True(t, leaf.Status().CutOff, "the voters are members, but have confirmed nothing")
	})
}

// A deafBus loses the unicasts to its peer while deaf is set.
type deafBus struct {
	gossip.Bus
	deaf *atomic.Bool
}

func (b deafBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	return b.Bus.Join(channel, deafReceiver{r, b.deaf})
}

type deafReceiver struct {
	gossip.Receiver
	deaf *atomic.Bool
}

func (r deafReceiver) OnUnicast(from peer.Name, msg []byte) error {
	if r.deaf.Load() {
		return nil
	}
	return r.Receiver.OnUnicast(from, msg)
}

func TestLeavesAreGivenNoAddressesToKeep(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.start(1, soon(seed(1)))
		for i := 2; i <= 7; i++ {
			w.leaves[i] = i <= 5
			w.start(i, soon(seed(1)))
		}
		w.pass(5 * time.Minute)

		require.NoError(t, w.nodes[name(1)].Release(w.within(time.Minute)))
		w.pass(time.Minute)
		require.Equal(t, []peer.Name{name(6), name(7)}, w.nodes[name(6)].GossipedRing().Owners())
	})
}

// An outlog collects data. It is safe for concurrent use.
type outlog struct {
	mu   sync.Mutex
	list []gossip.Data
}

func (o *outlog) add(data gossip.Data) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, data)
}

func (o *outlog) take() []gossip.Data {
	o.mu.Lock()
	defer o.mu.Unlock()

	list := o.list
	o.list = nil
	return list
}

// A relayBus records the data that its peer broadcasts or forwards.
type relayBus struct {
	gossip.Bus
	sent *outlog
}

func (b relayBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	sender, err := b.Bus.Join(channel, relayReceiver{r, b.sent})
	return relaySender{sender, b.sent}, err
}

type relaySender struct {
	gossip.Sender
	sent *outlog
}

func (s relaySender) Broadcast(data gossip.Data) {
	s.sent.add(data)
	s.Sender.Broadcast(data)
}

type relayReceiver struct {
	gossip.Receiver
	sent *outlog
}

func (r relayReceiver) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	data, err := r.Receiver.OnBroadcast(from, msg)
	r.sent.add(data)
	return data, err
}

func TestWhichBroadcastsCanWait(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		var sent [3]outlog
		for i := range sent {
			w.start(i+1, func(c *ipam.Config) {
				c.Bootstrap = ipam.Consensus(3)
				c.Bus = relayBus{c.Bus, &sent[i]}
			})
		}

		// check requires that each peer has sent or forwarded data, all of which can wait or not. It returns an example.
		check := func(what string, canWait bool) (example gossip.Data) {
			t.Helper()
			w.pass(time.Second)

			for i := range sent {
				list := sent[i].take()
				require.NotEmpty(t, list, what)
				for _, data := range list {
					require.Equal(t, canWait, gossip.CanWait(data), "%s on host %d", what, i+1)
				}
				example = list[0]
			}
			return example
		}

		first := w.nodes[name(1)]
		require.NoError(t, first.Prime(w.within(time.Minute)))
		w.pass(time.Minute)
		urgent := check("the vote and the roster", false)

		require.NoError(t, first.Claim(w.within(time.Minute), "job", netip.MustParsePrefix("10.47.255.10/12")))
		routine := check("a grant", true)

		require.True(t, gossip.CanWait(routine.Merge(routine)))
		require.False(t, gossip.CanWait(routine.Merge(urgent)))
		require.False(t, gossip.CanWait(urgent.Merge(routine)))
		require.False(t, gossip.CanWait(routine.Merge(first.Receiver().State())))

		// A patch is examined only if the bus asks, which it never does in a cluster without leaves.
		patch := routine.Encode()[0]
		receive := func() gossip.Data {
			data, err := first.Receiver().OnBroadcast(name(3), patch)
			require.NoError(t, err)
			return data
		}
		unasked := testing.AllocsPerRun(100, func() { receive() })
		require.Less(t, unasked, testing.AllocsPerRun(100, func() { gossip.CanWait(receive()) }))

		subnet := netip.MustParsePrefix("10.32.5.0/24")
		for _, n := range w.sorted() {
			n.Spread([]netip.Prefix{subnet})
		}
		w.pass(2 * time.Minute)
		for i := range sent {
			sent[i].take()
		}

		_, err := first.Allocate(w.within(time.Minute), "member", subnet)
		require.NoError(t, err)
		check("the first use of a network", false)

		require.NoError(t, first.FreeAll(w.within(time.Minute), "member"))
		w.pass(5 * time.Second)
		check("a free count", true)
	})
}
