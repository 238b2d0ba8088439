package bundle

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

type restingLink struct {
	kernelLink
	wakes atomic.Int32
}

func (l *restingLink) Wake() { l.wakes.Add(1) }

type measuredLink struct {
	udpLink
	quality overlay.Quality
}

func (l *measuredLink) Quality() overlay.Quality { return l.quality }

// A neighbour is a connection in a full mesh, with a working tunnel and a working link in user space.
type neighbour struct {
	*Bundle
	tunnel  restingLink
	watcher measuredLink

	mu       sync.Mutex
	warnings []peer.Name // sent to this neighbour
}

// connect returns the neighbours 2, 3 and so on, after their tunnels have begun to rest.
func connect(t *testing.T, count int) (list []*neighbour) {
	tables := table.NewSet(1, func() {})
	for i := range count {
		n := addNeighbour(t, tables, peer.Name(2+i))
		n.receiveWarning(nil)
		list = append(list, n)
	}

	time.Sleep(table.AwakeTime)
	for _, n := range list {
		require.True(t, n.rests())
	}
	return list
}

func addNeighbour(t *testing.T, tables *table.Set, name peer.Name) *neighbour {
	n := new(neighbour)
	n.Bundle = New(Config{Tables: tables, Remote: name, FastFailover: true, Report: func(overlay.Event) {}, Send: n.send})
	for _, m := range []overlay.Link{&n.tunnel, &n.watcher} {
		n.Add("test", table.NewLink(m), nil)
	}
	require.NoError(t, n.Start())
	n.Confirm()
	t.Cleanup(n.Close)

	n.Handle(kernel, overlay.Event{Kind: overlay.Established})
	n.Handle(sleeve, overlay.Event{Kind: overlay.Established})
	return n
}

func (n *neighbour) send(_ byte, payload []byte) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if name, err := peer.FromBytes(payload[2:]); err == nil && payload[1] == table.TagWarning {
		n.warnings = append(n.warnings, name)
	}
	return nil
}

func (n *neighbour) receiveWarning(payload []byte) {
	n.Control(n.Wrap(ownIndex, table.TagWarning, payload))
}

func (n *neighbour) rests() bool { return n.IdleInterval(kernel, false) == table.IdleHeartbeat }

// fallSilent lets the watcher go through a burst of probes.
func (n *neighbour) fallSilent() {
	n.watcher.quality.Suspect = true
	for range 9 {
		n.IdleInterval(sleeve, false)
	}
	synctest.Wait()
}

func TestReasonsToWakeTunnel(t *testing.T) {
	reasons := map[string]func(n, other *neighbour){
		"its watcher is unanswered": func(n, _ *neighbour) { n.fallSilent() },
		"its watcher is on hold":    func(n, _ *neighbour) { n.Handle(sleeve, overlay.Event{Kind: overlay.OnHold}) },
		"it is on hold":             func(n, _ *neighbour) { n.Handle(kernel, overlay.Event{Kind: overlay.OnHold}) },
		"it is verified":            func(n, _ *neighbour) { n.Verify() },
		"a warning":                 func(n, other *neighbour) { other.receiveWarning(n.cfg.Remote.AppendBytes(nil)) },
		"a longer warning":          func(n, other *neighbour) { other.receiveWarning(append(n.cfg.Remote.AppendBytes(nil), 1)) },
	}
	for name, cause := range reasons {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				list := connect(t, 2)
				n, other := list[0], list[1]
				require.Less(t, n.IdleInterval(sleeve, false), time.Second, "the watcher never rests")

				wakes := n.tunnel.wakes.Load()
				cause(n, other)
				require.Greater(t, n.tunnel.wakes.Load(), wakes)
				require.False(t, n.rests())
				require.True(t, other.rests())
			})
		})
	}
}

func TestMalformedWarningsWakeNoTunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := connect(t, 1)[0]
		for _, payload := range [][]byte{{0, 0, 0, 0, 2}, make([]byte, peer.NameSize), peer.Name(99).AppendBytes(nil)} {
			n.receiveWarning(payload)
		}
		require.True(t, n.rests())
	})
}

// All links fall silent when the host's own uplink fails.
func TestWarningsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		list := connect(t, 5)
		for _, n := range list {
			n.fallSilent()
		}
		require.Equal(t, []peer.Name{3}, list[0].warnings)
		require.Equal(t, []peer.Name{2, 3}, list[4].warnings)
	})
}

func TestCongestedLineCarriesNoWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		list := connect(t, 2)
		list[0].watcher.quality = overlay.Quality{Queue: time.Second, Answered: time.Now()}
		require.Equal(t, time.Second, list[0].QueueDelay(), "the watcher measures the line of a resting tunnel")

		list[0].fallSilent()
		require.Empty(t, list[1].warnings)
	})
}

// A neighbour that could not prepare its end of the tunnel probes nobody quickly.
func TestNeighbourWithoutTunnelIsNoPartner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tables := table.NewSet(1, func() {})
		without, with := addNeighbour(t, tables, 2), addNeighbour(t, tables, 3)
		with.receiveWarning(nil)

		require.Zero(t, without.IdleInterval(sleeve, false))
		require.Equal(t, table.PartnerHeartbeat, with.IdleInterval(sleeve, false))
	})
}

func TestEachHostHasOnePartner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for size := peer.Name(2); size <= 7; size++ {
			watchers := map[peer.Name]int{}
			for self := peer.Name(1); self <= size; self++ {
				tables := table.NewSet(self, func() {})
				var list []*neighbour
				for name := peer.Name(1); name <= size; name++ {
					if name != self {
						n := addNeighbour(t, tables, name)
						n.receiveWarning(nil)
						list = append(list, n)

						// The first and the last host have no tunnel between them.
						if min(self, name) == 1 && max(self, name) == size {
							n.Handle(kernel, overlay.Event{Kind: overlay.OnHold})
							n.Handle(sleeve, overlay.Event{Kind: overlay.Established})
						}
					}
				}

				for _, n := range list {
					if n.IdleInterval(sleeve, false) == table.PartnerHeartbeat {
						watchers[n.cfg.Remote]++
					}
				}
			}

			for name := peer.Name(1); name <= size; name++ {
				require.Equal(t, 1, watchers[name], "host %d of %d", name, size)
			}
		}
	})
}

func TestDeadPartnerIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		list := connect(t, 3)
		require.Zero(t, list[1].IdleInterval(sleeve, false))

		list[0].Handle(kernel, overlay.Event{Kind: overlay.OnHold})
		list[0].Handle(sleeve, overlay.Event{Kind: overlay.OnHold})
		require.Equal(t, table.PartnerHeartbeat, list[1].IdleInterval(sleeve, false))
	})
}
