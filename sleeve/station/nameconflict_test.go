package station

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/internal/rig/underlay"
)

// joinSimulated starts a station on a simulated host. It may be called from any goroutine.
func joinSimulated(t *testing.T, network *underlay.Network, host string, c Config) *Node {
	n, err := Join(simulated.NewContext(t.Context(), network.Host(host)), c)
	if assert.NoError(t, err, host) {
		t.Cleanup(func() { _ = n.Close() })
	}
	return n
}

// winTogether makes two stations probe for the name "web" on a network whose gossip takes longer than their probes,
// so that both win. The second station probes a moment later. Joining takes a varying number of round trips, so the
// stations join under other names first.
func winTogether(t *testing.T, configs [2]Config, hosts [2]string) (hub *Node, nodes [2]*Node) {
	network := underlay.New(nameProbeTime + nameProbeInterval)
	hub = joinSimulated(t, network, "hub", Config{Hostname: "hub", IPv6: configs[0].IPv6})
	for i, c := range configs {
		c.Peers = []string{"hub"}
		nodes[i] = joinSimulated(t, network, hosts[i], c)
		require.NotNil(t, nodes[i])
	}
	time.Sleep(time.Minute)

	var probing sync.WaitGroup
	for _, n := range nodes {
		n.names.Unregister(dns.Match{Name: n.Hostname()})
		probing.Go(func() { assert.NoError(t, n.claimName(t.Context(), "web", 0)) })
		time.Sleep(5 * time.Millisecond)
	}
	probing.Wait()
	require.Equal(t, nodes[0].Hostname(), nodes[1].Hostname())

	time.Sleep(5 * time.Second)
	return hub, nodes
}

func requireResolves(t *testing.T, asker *Node, name string, want ...netip.Addr) {
	t.Helper()
	addrs, err := asker.Resolve(t.Context(), name)
	require.NoError(t, err)
	require.ElementsMatch(t, want, addrs)
}

func TestLaterWinnerOfAConfiguredNameFails(t *testing.T) {
	for _, hosts := range [][2]string{{"a", "b"}, {"b", "a"}} {
		synctest.Test(t, func(t *testing.T) {
			hub, nodes := winTogether(t, [2]Config{{Hostname: "first"}, {Hostname: "second"}}, hosts)
			require.False(t, chans.IsClosed(nodes[0].Done()))
			require.True(t, chans.IsClosed(nodes[1].Done()))
			requireResolves(t, hub, "web", nodes[0].Addr())
			require.ErrorIs(t, nodes[1].Close(), ErrNameTaken)
		})
	}
}

func TestLaterWinnerOfADefaultNameIsRenamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hub, nodes := winTogether(t, [2]Config{{IPv6: true}, {IPv6: true}}, [2]string{"a", "b"})
		require.Equal(t, "web.weave.local", nodes[0].Hostname())
		require.Equal(t, nodes[1].fallbackLabel()+".weave.local", nodes[1].Hostname())
		for _, n := range nodes {
			requireResolves(t, hub, n.Hostname(), n.Addr(), n.Addr6())
			require.NoError(t, n.Close())
		}
	})
}

// TestNameIsKeptAgainstOtherEntries: only a station that has won the name can displace a running station.
func TestNameIsKeptAgainstOtherEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := underlay.New(time.Millisecond)
		hub := joinSimulated(t, network, "hub", Config{Hostname: "hub"})
		web := joinSimulated(t, network, "web", Config{Hostname: "web", Peers: []string{"hub"}})
		for _, other := range []string{"a container", owner, "1", holderPrefix + "x"} {
			require.NoError(t, hub.names.Register(web.Hostname(), other, hub.Addr()))
		}
		time.Sleep(time.Minute)
		require.False(t, chans.IsClosed(web.Done()))

		require.NoError(t, hub.names.Register(web.Hostname(), holderPrefix+"1", hub.Addr()))
		time.Sleep(time.Second)
		require.ErrorIs(t, web.Close(), ErrNameTaken)
	})
}

// TestDialSharesItsTime: an address that does not respond leaves time for the name's next address.
func TestDialSharesItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := underlay.New(time.Millisecond)
		hub := joinSimulated(t, network, "hub", Config{Hostname: "hub"})
		var servers []*Node
		for _, host := range []string{"a", "b"} {
			n := joinSimulated(t, network, host, Config{Hostname: host, Peers: []string{"hub"}})
			_, err := n.Listen("tcp", ":80")
			require.NoError(t, err)
			require.NoError(t, hub.names.Register("web.weave.local", host, n.Addr()))
			_, err = hub.Dial("tcp", host+":80") // caches the MAC address, so that ARP cannot fail later
			require.NoError(t, err)
			servers = append(servers, n)
		}
		addrs, err := hub.Resolve(t.Context(), "web")
		require.NoError(t, err)
		for _, n := range servers {
			if n.Addr() == addrs[0] {
				n.sw.Drain(t.Context())
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		c, err := hub.DialContext(ctx, "tcp", "web:80")
		require.NoError(t, err)
		require.Equal(t, addrs[1].String()+":80", c.RemoteAddr().String())
	})
}
