package failovertest

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const floodInterval = 100 * time.Millisecond

// flood sends broadcasts from a host, and returns for how long the worst receiver, apart from except, lost them.
func (c *sparseCluster) flood(from, except *sparseHost, d time.Duration) (gap time.Duration) {
	frame := append(from.frameTo(bytes.Repeat([]byte{0xff}, 6)), time.Now().String()...)
	for range d / floodInterval {
		from.send(frame)
		time.Sleep(floodInterval)
	}
	for _, h := range c.hosts {
		if h != from && h != except {
			gap = max(gap, d-time.Duration(h.copies(frame))*floodInterval)
		}
	}
	return gap
}

// relayOf returns a neighbour that floods the broadcasts of a host onwards.
func (c *sparseCluster) relayOf(source *sparseHost) *sparseHost {
	hop, _ := source.sw.Forwarder().Routes().FloodHop(source.name, source.strangers()[0].name)
	return c.hosts[slices.IndexFunc(c.hosts, func(h *sparseHost) bool { return h.name == hop })]
}

// TestIdlePathBreaks cuts idle paths, and then resumes the traffic.
func TestIdlePathBreaks(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, _ string) {
		a := c.hosts[0]
		b := a.strangers()[0]
		require.Zero(t, c.talk(a, b, 2*time.Second))
		time.Sleep(time.Minute)
		c.cut(a, b)
		require.Less(t, c.talk(a, b, 3*time.Second), 2*20, "less than a second in each direction")

		time.Sleep(time.Minute)
		c.cut(a, c.relayOf(a))
		require.Less(t, c.flood(a, nil, 3*time.Second), time.Second)
	})
}

func TestFloodRelayFails(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, _ string) {
		a := c.hosts[0]
		relay := c.relayOf(a)
		require.Zero(t, c.flood(a, nil, 3*time.Second))
		for _, h := range c.hosts {
			c.cut(relay, h)
			c.tcp.Cut(relay.addr, h.addr)
		}
		require.LessOrEqual(t, c.flood(a, relay, 4*time.Second), time.Second)
	})
}

// TestFloodAvoidsLossyRelay runs in user space only, because the simulated kernels lose no probes.
func TestFloodAvoidsLossyRelay(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSparseCluster(t, 12, false)
		a := c.hosts[0]
		relay := c.relayOf(a)
		c.lossy.Store(relay)
		require.Positive(t, c.flood(a, relay, 5*time.Second))
		// The relay would lose half of the frames. It still relays for a moment whenever a whole burst of
		// probes is lost on its last link, because its other links then return to the routes.
		require.Less(t, c.flood(a, relay, 20*time.Second), 3*time.Second)
		require.Less(t, c.flood(a, nil, 10*time.Second), 10*time.Second, "the lossy host stays on the tree")

		c.lossy.Store(nil)
		time.Sleep(30 * time.Second)
		require.Contains(t, a.sw.Forwarder().Routes().Flood(a.name), relay.name)
	})
}
