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

				newcomer := w.start(4, func(c *ipam.Config) {
					joining(c)
					c.Bus = quietBus{c.Bus}
					c.ReclaimAfter = test.reclaimAfter
				})
				w.eventually(time.Minute, "ring", func() bool { return len(newcomer.Status().Entries) > 0 })

				// The newcomer would repeat its request only at its next tick, which is later than this.
				err := newcomer.Claim(w.within(time.Second), "new", test.claim)
				require.ErrorIs(t, err, test.want)
				w.requireNoDouble()
			})
		})
	}
}
