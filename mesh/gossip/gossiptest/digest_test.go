package gossiptest

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

// A component whose state lacks a large update must fail here as it would on a router.
func TestStateReplacesLargeUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, x := New(Config{}), &trial{T: t}
		a, b := x.probe(bus.Node(gossip.Member{Name: 1}), "test"), x.probe(bus.Node(gossip.Member{Name: 2}), "test")
		a.state, b.state = digested{"old"}, digested{"old"}
		go func() { _ = bus.Run(t.Context()) }()
		time.Sleep(time.Second)

		a.mu.Lock()
		a.state = digested{"new"}
		a.mu.Unlock()
		a.sender.Gossip(text(strings.Repeat("x", maxUpdate+1)))
		time.Sleep(time.Second)
		var received []string
		for len(b.calls) > 0 {
			if c := <-b.calls; c.what == "gossip" {
				received = append(received, c.msg)
			}
		}
		require.Equal(t, []string{"new"}, received)
	})
}
