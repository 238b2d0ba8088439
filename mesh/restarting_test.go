package mesh

import (
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// A standby gateway takes over from a member that neither responds nor is restarting. An instance that has
// ended must therefore count as restarting for as long as it is listed.
func TestRestartingUntilMemberChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		watcher := start(t, inMemory(network, 1))
		synctest.Wait()
		first := start(t, inMemory(network, 2, 1))
		start(t, inMemory(network, 3, 1))
		time.Sleep(time.Minute)
		network.Cut(host(2), host(3)) // the third peer keeps advertising its connection
		first.stop()
		time.Sleep(2 * time.Millisecond)
		second := start(t, inMemory(network, 2, 1))
		for range 5000 {
			time.Sleep(time.Millisecond)
			synctest.Wait()
			if m, _ := watcher.Member(name(2)); m.UID == first.Self().UID {
				require.True(t, watcher.Restarting(name(2)))
			}
		}
		m, _ := watcher.Member(name(2))
		require.Equal(t, second.Self().UID, m.UID)
		require.False(t, watcher.Restarting(name(2)))
	})
}

// withLinks starts peer i with a switch, and returns its overlay.
func withLinks(t *testing.T, tcp *meshtest.Network, frames *overlaytest.Network, i int, targets ...int) (*running, *overlaytest.Overlay) {
	c, links := inMemory(tcp, i, targets...), frames.Overlay(name(i), "test")
	return start(t, c, withOverlay(t, links)), links
}

// If both ends have dialled, one connection ends. Until the other has a link, the peer must not look dead.
func TestRestartingUntilNewLinkWorks(t *testing.T) {
	for _, cause := range []error{io.EOF, reason.ErrDuplicate} {
		synctest.Test(t, func(t *testing.T) {
			tcp, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()
			watcher, links := withLinks(t, tcp, frames, 1)
			synctest.Wait()
			withLinks(t, tcp, frames, 2, 1)
			time.Sleep(time.Minute)

			links.Cut(name(2))
			<-watcher.loop.Do(func() { watcher.neighbours[name(2)].Fail(cause) })
			time.Sleep(2 * time.Second)
			require.Len(t, watcher.Status().Connections, 1)
			require.True(t, watcher.Restarting(name(2)), cause)

			links.Heal(name(2))
			time.Sleep(100 * time.Millisecond)
			require.False(t, watcher.Restarting(name(2)), cause)
		})
	}
}

// Frames wait until a restarted peer has reconnected, so its neighbour must not wait for an answer from an instance
// that has announced its stop.
func TestAnnouncedInstanceIsReplacedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		watcher := start(t, inMemory(network, 1))
		synctest.Wait()
		first := start(t, inMemory(network, 2, 1))
		start(t, inMemory(network, 3, 1))
		time.Sleep(time.Minute)

		network.Cut(host(2), host(3)) // the third peer keeps advertising its connection
		notice := wire.Stop{Name: name(2), UID: first.Self().UID}
		<-watcher.loop.Do(func() { watcher.routing.restarts.receive(watcher.neighbours[name(2)], notice) })
		first.stop()
		time.Sleep(200 * time.Millisecond)

		second := start(t, inMemory(network, 2, 1))
		require.NoError(t, second.WaitPeers(within(t, 100*time.Millisecond), 1))
	})
}

// A busy peer can finish the handshake of one run when the next run has already joined the mesh.
func TestLateHandshakeOfEarlierRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		rs := line(t, network, 3, nil)

		// The earlier run dials from the address of peer 3. Only its listener is elsewhere, because the port is taken.
		listener, err := network.Host(host(9)).Listen(t.Context(), netip.AddrPort{})
		require.NoError(t, err)
		c := inMemory(network, 3, 1)
		c.Listener = listener
		start(t, c, func(r *Router) {
			r.names.started = 1
			r.names.joined.Store(1)
		})
		time.Sleep(time.Second)

		requireMember(t, rs[2], rs...)
		for _, r := range rs {
			require.Empty(t, r.Status().Conflicts, "at %s", r.Self().Name)
		}
	})
}

// In a restart loop, the notice of an instance can arrive before its topology entry. The routes may then lead to
// either instance, and frames must wait in both cases.
func TestNoticesOfTwoInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		watcher := start(t, inMemory(network, 1))
		synctest.Wait()
		start(t, inMemory(network, 3, 1))
		network.Cut(host(1), host(2))
		first := start(t, inMemory(network, 2, 3))
		time.Sleep(time.Minute)

		next := inMemory(network, 2, 3)
		next.UID = first.Self().UID + 1
		<-watcher.loop.Do(func() {
			relay := watcher.neighbours[name(3)]
			watcher.routing.restarts.receive(relay, wire.Stop{Name: name(2), UID: first.Self().UID})
			watcher.routing.restarts.receive(relay, wire.Stop{Name: name(2), UID: next.UID})
		})
		require.True(t, watcher.Restarting(name(2)))

		first.stop()
		start(t, next)
		time.Sleep(3 * time.Second)

		member, _ := watcher.Member(name(2))
		require.Equal(t, next.UID, member.UID)
		require.True(t, watcher.Restarting(name(2)))
	})
}
