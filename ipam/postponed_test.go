package ipam_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// quietBus sends only unicasts, so another peer gets the state of this peer only by asking for it.
type quietBus struct{ gossip.Bus }

func (b quietBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	s, err := b.Bus.Join(channel, quietReceiver{r})
	return quietSender{s}, err
}

type quietReceiver struct{ gossip.Receiver }

func (quietReceiver) State() gossip.Data { return nil }

type quietSender struct{ gossip.Sender }

func (quietSender) Broadcast(gossip.Data) {}
func (quietSender) Gossip(gossip.Data)    {}

// beforeRepeat ends before a newcomer's first tick, at which it would repeat its request.
const beforeRepeat = time.Second

// joinQuietly starts a host whose state nobody gets without asking, and waits until that host has the ring.
func (w *world) joinQuietly(i int, reclaimAfter time.Duration) *node {
	n := w.start(i, func(c *ipam.Config) {
		joining(c)
		c.Bus = quietBus{c.Bus}
		c.ReclaimAfter = reclaimAfter
	})
	w.eventually(time.Minute, "ring", func() bool { return len(n.Status().Entries) > 0 })
	return n
}

// The owner has no majority, so it may grant an address only to a peer that supports reclaim.
func TestClaimOvertakesState(t *testing.T) {
	free := netip.MustParsePrefix("10.32.0.20/24")
	used := netip.MustParsePrefix("10.32.0.21/24")

	for what, test := range map[string]struct {
		claim        netip.Prefix
		reclaimAfter time.Duration
		want         error
	}{
		"free address":         {free, 10 * time.Minute, nil},
		"address in use":       {used, 10 * time.Minute, ipam.ErrConflict},
		"peer without reclaim": {free, -1, ipam.ErrConflict},
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{Delay: 50 * time.Millisecond}, func(t *testing.T, w *world) {
				w.found(3)
				require.NoError(t, w.nodes[name(1)].Claim(w.within(time.Second), "job", used))
				w.kill(name(2))
				w.kill(name(3))
				w.pass(time.Minute)

				newcomer := w.joinQuietly(4, test.reclaimAfter)
				err := newcomer.Claim(w.within(beforeRepeat), "new", test.claim)
				require.ErrorIs(t, err, test.want)
				w.requireNoDouble()
			})
		})
	}
}

// A reclaimed range is not given to Weave Net, and only its state shows that the newcomer is something else.
func TestRequestForReclaimedRangeOvertakesState(t *testing.T) {
	for what, request := range map[string]func(*world, *node) error{
		"claim": func(w *world, n *node) error {
			return n.Claim(w.within(beforeRepeat), "new", netip.MustParsePrefix("10.32.0.200/24"))
		},
		"allocation": func(w *world, n *node) error {
			_, err := n.Allocate(w.within(beforeRepeat), "new", netip.MustParsePrefix("10.32.0.192/27"))
			return err
		},
	} {
		t.Run(what, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{Delay: 50 * time.Millisecond}, func(t *testing.T, w *world) {
				w.found(3)
				w.kill(name(3))
				w.pass(20 * time.Minute)

				require.NoError(t, request(w, w.joinQuietly(4, 10*time.Minute)))
				w.requireNoDouble()
			})
		})
	}
}
