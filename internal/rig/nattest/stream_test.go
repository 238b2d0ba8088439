package nattest

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// patience ends a test whose stream never resumes. TCP's exponential backoff and the odds of a search for
// the port of a symmetric NAT decide how long a stream stalls, so TestRoamingTimes asserts the times.
const patience = time.Minute

// A TCP stream between two TCP/IP stacks survives every change of the path below it.
func TestStreamSurvives(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		stack := func(addr string) *netstack.Port {
			port, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix(addr)}})
			require.NoError(t, err)
			return port
		}
		client, server := stack("10.32.0.1/12"), stack("10.32.0.2/12")
		home, office := c.Internet.AddNAT("192.168.1.0", Behaviour{}), c.Internet.AddNAT("192.168.2.0", Behaviour{})
		a, b := c.joinWith(home.AddHost(HostConfig{}), client), c.joinWith(office.AddHost(HostConfig{}), server)
		c.shapeDirect(always(-1))
		time.Sleep(2 * time.Second)

		l, err := server.Listen("tcp", ":7")
		require.NoError(t, err)
		go func() {
			if conn, err := l.Accept(); err == nil {
				_, _ = io.Copy(conn, conn)
				_ = conn.Close()
			}
		}()
		conn, err := client.DialContext(t.Context(), "tcp", "10.32.0.2:7")
		require.NoError(t, err)
		defer func() { _ = conn.Close() }()

		// echoUntil keeps the stream busy until both peers have the expected kind of path.
		echoUntil := func(what string, limit time.Duration, direct bool) {
			start, stall := time.Now(), time.Duration(0)
			for done := false; !done; done = a.directAddr(b).IsValid() == direct && b.directAddr(a).IsValid() == direct {
				stall = max(stall, echo(t, conn))
				require.Less(t, time.Since(start), limit, what)
			}
			t.Logf("%s: took %s, longest stall %s", what, time.Since(start), stall)
		}
		echoUntil("relayed", 2*time.Second, false)
		c.Shape(nil)
		echoUntil("move to the direct path", 15*time.Second, true)
		home.Reboot()
		echoUntil("NAT reboot", patience, true)
		require.Equal(t, home.Addr(), b.session(a).Link.Remote.Addr())
		cafe := c.Internet.AddNAT("10.0.0.0", Behaviour{Symmetric: true})
		a.Roam(cafe.LAN)
		echoUntil("roaming", patience, true)
		require.Equal(t, cafe.Addr(), b.session(a).Link.Remote.Addr())
		a.Roam(office.LAN)
		echoUntil("roaming to the peer's LAN", patience, true)
		require.Equal(t, a.Addrs()[0], b.directAddr(a))
		require.Zero(t, c.plaintext.Load())
	})
}

// echo sends several segments, verifies that they come back, and returns how long that took.
func echo(t *testing.T, conn net.Conn) time.Duration {
	start := time.Now()
	sent := bytes.Repeat([]byte(secret+start.String()), 100)
	require.NoError(t, conn.SetDeadline(start.Add(patience)))
	_, err := conn.Write(sent)
	require.NoError(t, err)
	received := make([]byte, len(sent))
	_, err = io.ReadFull(conn, received)
	require.NoError(t, err)
	require.Equal(t, sent, received)
	return time.Since(start)
}

// TestRoamingTimes changes a peer's address under a steady ping, and asserts when answers resume and when
// the path is direct again.
func TestRoamingTimes(t *testing.T) {
	const (
		resumeLimit = 1100 * time.Millisecond
		// The connection to the hub fails after stallTime. The mesh then dials again after a random delay,
		// and the peers exchange their new addresses and punch a hole.
		directLimit = stallTime + 4*time.Second
	)
	t.Parallel()
	for name, change := range map[string]func(c *cluster, a *member, home, office *udpsim.NAT) (seenAs netip.Addr){
		"NAT reboot": func(_ *cluster, _ *member, home, _ *udpsim.NAT) netip.Addr {
			home.Reboot()
			return home.Addr()
		},
		"another NAT": func(c *cluster, a *member, _, _ *udpsim.NAT) netip.Addr {
			cafe := c.Internet.AddNAT("10.0.0.0", Behaviour{Translate: true})
			a.Roam(cafe.LAN)
			return cafe.Addr()
		},
		"the peer's LAN": func(_ *cluster, a *member, _, office *udpsim.NAT) netip.Addr {
			a.Roam(office.LAN)
			return a.Addrs()[0]
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				home, office := c.Internet.AddNAT("192.168.1.0", Behaviour{}), c.Internet.AddNAT("192.168.2.0", Behaviour{})
				a, b := c.join(home.AddHost(HostConfig{})), c.join(office.AddHost(HostConfig{}))
				p := c.ping(a, b, 100*time.Millisecond)
				p.requireDirect(4 * time.Second)
				time.Sleep(5 * time.Second)

				seenAs := change(c, a, home, office)
				time.Sleep(4 * WANDelay) // for the answers in flight
				answered := p.answered.Load()
				resumed := within(t, resumeLimit, "answers", func() bool { return p.answered.Load() > answered })
				direct := resumed + within(t, directLimit-resumed, "direct path", func() bool {
					return p.direct() && b.directAddr(a) == seenAs
				})
				t.Logf("answers after %v, direct after %v", resumed, direct)
			})
		})
	}
}
