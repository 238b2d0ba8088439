package stationtest_test

import (
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/station"
)

// sites runs stations in two sites, 160 ms apart. A host's site is the third byte of its address.
type sites struct {
	t   *testing.T
	tcp *meshtest.Network
	udp *udpsim.Network
}

func newSites(t *testing.T) sites {
	s := sites{t, meshtest.NewNetwork(time.Millisecond), udpsim.New(1, udpsim.Conditions{})}
	s.udp.Shape(func(from, to netip.AddrPort, _ int) time.Duration {
		if from.Addr().As4()[2] != to.Addr().As4()[2] {
			return 80 * time.Millisecond
		}
		return time.Millisecond / 2
	})
	return s
}

func (s sites) join(name, address string, c station.Config) *station.Node {
	addr := netip.MustParseAddr(address)
	listen := func(at netip.AddrPort) (sleeve.Conn, error) { return s.udp.HostAt(addr).Listen(at) }
	host := &simulated.Host{Name: name, Addr: addr, TCP: s.tcp.Host(addr), ListenUDP: listen}

	c.Hostname = name
	n, err := station.Join(simulated.NewContext(s.t.Context(), host), c)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = n.Close() })
	return n
}

// serve starts a backend of the service "app" that sends its name.
func (s sites) serve(name, address string, peers ...string) *station.Node {
	n := s.join(name, address, station.Config{Service: "app", Peers: peers})
	l, err := n.Listen("tcp", ":80")
	require.NoError(s.t, err)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, name)
			_ = c.Close()
		}
	}()
	return n
}

func TestPreferNear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hub = "198.18.1.1"
		s := newSites(t)
		far := s.serve("far", hub)
		one := s.serve("one", "198.18.0.1", hub)
		two := s.serve("two", "198.18.0.2", hub)
		client := s.join("client", "198.18.0.3", station.Config{PreferNear: true, Peers: []string{hub}})

		reached := func() string {
			_, err := client.Resolve(t.Context(), "app") // starts the measurements
			require.NoError(t, err)
			time.Sleep(5 * time.Second)

			names := map[string]bool{}
			for range 30 {
				c, err := client.Dial("tcp", net.JoinHostPort("app", "80"))
				require.NoError(t, err)
				name, err := io.ReadAll(c)
				require.NoError(t, err)
				require.NoError(t, c.Close())
				names[string(name)] = true
			}
			return strings.Join(slices.Sorted(maps.Keys(names)), " ")
		}
		require.Equal(t, "one two", reached())

		for _, name := range []string{"app", "tasks.app"} {
			addrs, err := client.Resolve(t.Context(), name)
			require.NoError(t, err)
			require.ElementsMatch(t, []netip.Addr{one.Addr(), two.Addr()}, addrs[:2], name)
			require.Equal(t, []netip.Addr{far.Addr()}, addrs[2:], name)
		}

		require.NoError(t, one.Close())
		require.NoError(t, two.Close())
		require.Equal(t, "far", reached())

		s.serve("three", "198.18.0.4", hub)
		require.Equal(t, "three", reached())
	})
}
