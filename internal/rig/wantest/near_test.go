package wantest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/compose/distance"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// The leaf and the last host share a site, but have no connection. All other hosts are 30 ms away.
func TestNearHostAfterFault(t *testing.T) {
	labtest.Heavy(t)

	const size = 6
	lines := func(from, to int) line {
		inSite := func(h int) bool { return h == branch || h == size }
		if inSite(from) != inSite(to) {
			return line{delay: 15 * ms}
		}
		return line{delay: ms / 2}
	}
	broken := func(from, to int) line {
		l := lines(from, to)
		if between(from, to, branch, size) {
			l.loss = 1
		}
		return l
	}

	simulate(t, layout{size: size, leaves: []int{branch}, lines: lines}, func(t *testing.T, c *cluster) {
		leaf, near := c.hosts[branch], c.hosts[size]
		require.NotContains(t, leaf.neighbours(), size)

		m := distance.New(leaf.name, leaf.Switch.Forwarder(), true)
		go func() { _ = m.Run(t.Context()) }()
		m.Distance(near.name)
		time.Sleep(10 * time.Second)

		c.setLines(broken)
		leaf.ping(near, fast, 5*time.Second)
		c.setLines(lines)
		leaf.ping(near, fast, time.Minute)
		for minute := range 10 {
			time.Sleep(time.Minute)
			require.Less(t, m.Distance(near.name), 5*ms, "%d minutes after a short fault", minute+1)
		}

		// Once the host counts as far, its backends get no traffic that would measure it again.
		c.setLines(broken)
		leaf.ping(near, time.Second, 3*time.Minute)
		time.Sleep(3 * time.Minute)
		require.Greater(t, m.Distance(near.name), 50*ms, "during a long fault")

		c.setLines(lines)
		time.Sleep(10 * time.Minute)
		require.Less(t, m.Distance(near.name), 5*ms, "after a long fault")
	})
}
