package dns

import (
	"context"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func TestWithoutBus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, err := New(Config{IPv6: true})
		require.NoError(t, err)
		require.True(t, table.Ready())
		go table.Run(t.Context())

		v4, v6 := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("fd00::1")
		require.NoError(t, table.Register("web.weave.local", "a", v4))
		require.NoError(t, table.Register("web.weave.local", "b", v6))
		addrs, _ := table.Lookup("web.weave.local")
		require.Equal(t, []netip.Addr{v4, v6}, addrs)

		require.Equal(t, 1, table.Unregister(Match{Owner: "a"}))
		time.Sleep(24 * time.Hour)
		require.Equal(t, Status{Domain: DefaultDomain, Live: 1, Own: 1}, table.Status())

		began := time.Now()
		require.NoError(t, table.Close())
		require.Zero(t, time.Since(began), "there is nothing to send")
	})
}

// runFor runs a table that registers a name.
func runFor(t *testing.T, d time.Duration, table *Table) {
	require.NoError(t, table.Register("other."+table.Domain(), "owner", netip.MustParseAddr("10.32.0.99")))

	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	require.NoError(t, table.Run(ctx))
}

func TestStartWithoutBusKeepsTheFile(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		a.crash()
		b.crash()
		c.crash()
		saved, err := os.ReadFile(a.memory.File)
		require.NoError(t, err)

		require.Equal(t, soloName, a.name, "the file must have a header that the table would accept")
		alone, err := New(Config{Memory: a.memory})
		require.NoError(t, err)
		_, found := alone.Lookup("b.weave.local")
		require.False(t, found, "the table could never confirm this name")
		runFor(t, 2*stampInterval, alone)

		after, err := os.ReadFile(a.memory.File)
		require.NoError(t, err)
		require.Equal(t, saved, after)

		a.start("a")
		require.True(t, a.knows("b"))
		require.True(t, a.knows("c"))
	})
}

// A start with a wrong setting may replace the file and withdraw the host's names. That must be harmless:
// the next start learns the other peers' names again, and the program's own store has lost nothing.
func TestOneWrongStartLosesNoNames(t *testing.T) {
	for name, wrong := range map[string]struct {
		name   peer.Name
		domain string
	}{
		"name":   {99, DefaultDomain},
		"domain": {1, "typo.local."},
	} {
		t.Run(name, func(t *testing.T) {
			withHosts(t, func(t *testing.T, a, b, c *host) {
				a.crash()

				node := a.bus.Node(gossip.Member{Name: wrong.name})
				table, err := New(Config{Bus: node, Domain: wrong.domain, Memory: a.memory, OnChange: func(changed []Entry) {
					for _, e := range changed {
						require.True(t, e.Live(), "the program would delete %s from its store", e.Hostname)
					}
				}})
				require.NoError(t, err)
				node.Start()
				runFor(t, 2*testHold, table)
				require.False(t, b.knows("a"))
				node.Crash()

				a.start("a")
				time.Sleep(testHold)
				for _, h := range []*host{a, b, c} {
					require.True(t, h.knows("a") && h.knows("b") && h.knows("c"), "host %v", h.name)
				}
			})
		})
	}
}
