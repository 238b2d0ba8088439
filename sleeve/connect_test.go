package sleeve_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/internal/control"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// standalone is a peer that uses Connect.
type standalone struct {
	overlay *sleeve.Overlay
	config  sleeve.LinkConfig
	frames  chan []byte

	// The result of the last call of Connect.
	link *sleeve.Link
	err  error
}

func newStandalone(t *testing.T, network *sleevetest.Network, name peer.Name, addr netip.AddrPort) *standalone {
	socket, err := network.Listen(addr)
	require.NoError(t, err)
	s := &standalone{overlay: start(t, name, socket), frames: make(chan []byte, 16)}
	s.config = sleeve.LinkConfig{Password: "secret", Receive: func(frames []overlay.Frame) {
		for _, f := range frames {
			s.frames <- bytes.Clone(f.Data)
		}
	}}
	return s
}

// withStandalones runs a test with two peers, of which A knows the address of B.
func withStandalones(t *testing.T, test func(t *testing.T, network *sleevetest.Network, a, b *standalone)) {
	synctest.Test(t, func(t *testing.T) {
		network := sleevetest.New(1)
		a, b := newStandalone(t, network, nameA, addrA), newStandalone(t, network, nameB, addrB)
		a.config.RemoteAddr = addrB
		test(t, network, a, b)
	})
}

func (s *standalone) connect(t *testing.T, conn net.Conn) {
	if s.link, s.err = s.overlay.Connect(t.Context(), conn, s.config); s.err == nil {
		link := s.link
		t.Cleanup(func() { _ = link.Close() })
	}
}

func connectOver(t *testing.T, a, b *standalone, atA, atB net.Conn) {
	var wg sync.WaitGroup
	wg.Go(func() { a.connect(t, atA) })
	b.connect(t, atB)
	wg.Wait()
}

func connectBoth(t *testing.T, a, b *standalone) {
	atA, atB := net.Pipe()
	connectOver(t, a, b, atA, atB)
}

func requireCarries(t *testing.T, a, b *standalone) {
	t.Helper()
	require.NoError(t, a.err)
	require.NoError(t, b.err)
	frame := append([]byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 0x88, 0xb5}, "hello"...)
	a.link.Send(overlay.Frame{Data: frame})
	require.Equal(t, frame, <-b.frames)
	b.link.Send(overlay.Frame{Data: frame})
	require.Equal(t, frame, <-a.frames)
	synctest.Wait() // otherwise a Close could interrupt a control message, and the peer would report that instead of EOF
}

func TestConnect(t *testing.T) {
	wrong := netip.MustParseAddrPort("192.0.2.99:1")
	for name, addrs := range map[string][2]netip.AddrPort{
		"A knows": {addrB, {}}, "B knows": {{}, addrA}, "both know": {addrB, addrA},
		"A is wrong": {wrong, addrA}, "B is wrong": {addrB, wrong},
	} {
		t.Run(name, func(t *testing.T) {
			withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
				a.config.RemoteAddr, b.config.RemoteAddr = addrs[0], addrs[1]
				for range 2 { // the second link would be refused if it had the same key
					connectBoth(t, a, b)
					requireCarries(t, a, b)
					require.Equal(t, nameB, a.link.Remote())
					require.Equal(t, nameA, b.link.Remote())
					require.True(t, a.link.Status().Encrypted)

					require.NoError(t, a.link.Close())
					require.NoError(t, a.link.Wait())
					require.ErrorIs(t, b.link.Wait(), io.EOF)
					require.False(t, b.link.Status().Established)
				}
			})
		})
	}
}

func TestConnectedLinkSurvivesAnOutage(t *testing.T) {
	withStandalones(t, func(t *testing.T, network *sleevetest.Network, a, b *standalone) {
		connectBoth(t, a, b)
		network.SetShape(sleevetest.Shape{Loss: 1})
		time.Sleep(time.Hour)
		require.NotEmpty(t, a.link.Status().Reason)
		network.SetShape(sleevetest.Shape{})
		time.Sleep(time.Minute)
		requireCarries(t, a, b)
	})
}

func TestConnectedLinkEndsWithItsOverlay(t *testing.T) {
	withStandalones(t, func(t *testing.T, network *sleevetest.Network, a, b *standalone) {
		socket, err := network.Listen(netip.MustParseAddrPort("192.0.2.9:1"))
		require.NoError(t, err)
		a.overlay, err = sleeve.New(sleeve.Config{Self: nameA, Socket: socket})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		go func() { _ = a.overlay.Run(ctx) }()
		connectBoth(t, a, b)
		requireCarries(t, a, b)
		stop()
		require.ErrorContains(t, a.link.Wait(), "overlay has stopped")
		require.ErrorIs(t, b.link.Wait(), io.EOF)
	})
}

func TestConnectFailsAtBothEnds(t *testing.T) {
	for want, spoil := range map[string]func(t *testing.T, network *sleevetest.Network, a, b *standalone){
		pake.ErrPassword.Error(): func(_ *testing.T, _ *sleevetest.Network, a, _ *standalone) { a.config.Password = "Secret" },
		"set LinkConfig.RemoteAddr": func(_ *testing.T, _ *sleevetest.Network, a, _ *standalone) {
			a.config.RemoteAddr = netip.AddrPort{}
		},
		"both peers have the name": func(t *testing.T, network *sleevetest.Network, _, b *standalone) {
			*b = *newStandalone(t, network, nameA, netip.MustParseAddrPort("192.0.2.9:1"))
		},
		"looks like a placeholder": func(_ *testing.T, _ *sleevetest.Network, a, b *standalone) {
			a.config.Password, b.config.Password = "${PASSWORD}", "${PASSWORD}"
		},
		"are required": func(_ *testing.T, _ *sleevetest.Network, a, b *standalone) {
			a.config.Password, b.config.Receive = "", nil
		},
	} {
		t.Run(want, func(t *testing.T) {
			withStandalones(t, func(t *testing.T, network *sleevetest.Network, a, b *standalone) {
				spoil(t, network, a, b)
				connectBoth(t, a, b)
				require.ErrorContains(t, a.err, want)
				require.ErrorContains(t, b.err, want)
			})
		})
	}
}

func TestConnectAllowsWeakPassword(t *testing.T) {
	withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
		for _, end := range []*standalone{a, b} {
			end.config.Password, end.config.AllowWeakPassword = "${PASSWORD}", true
		}
		connectBoth(t, a, b)
		requireCarries(t, a, b)
	})
}

func TestConnectWithoutUDP(t *testing.T) {
	withStandalones(t, func(t *testing.T, network *sleevetest.Network, a, b *standalone) {
		network.SetShape(sleevetest.Shape{Loss: 1})
		began := time.Now()
		atA, atB := net.Pipe()
		go func() {
			time.Sleep(time.Second) // so that A gives up first
			b.connect(t, atB)
		}()
		a.connect(t, atA)
		require.Error(t, a.err)
		require.InDelta(t, 60, time.Since(began).Seconds(), 2)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		synctest.Wait()
		atA, atB = net.Pipe()
		go b.connect(t, atB)
		_, err := a.overlay.Connect(ctx, atA, a.config)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "wait for datagrams")
		synctest.Wait()
	})
}

func TestConnectToAnotherService(t *testing.T) {
	withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, _ *standalone) {
		conn, silent := net.Pipe()
		a.connect(t, conn)
		require.ErrorIs(t, a.err, context.DeadlineExceeded)
		_, err := silent.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "Connect closes the connection")

		conn, web := net.Pipe()
		go func() {
			_, _ = web.Read(make([]byte, 100))
			_, _ = io.WriteString(web, "HTTP/1.1 400 Bad Request\r\n\r\n")
		}()
		a.connect(t, conn)
		require.ErrorContains(t, a.err, `another protocol, which starts with "HTTP/1.1 400`)
	})
}

// tampering flips a bit in the last byte of one write.
type tampering struct {
	net.Conn
	writesBefore int
}

func (c *tampering) Write(b []byte) (int, error) {
	if c.writesBefore--; c.writesBefore == -1 {
		b = bytes.Clone(b)
		b[len(b)-1] ^= 2
	}
	return c.Conn.Write(b)
}

func TestConnectDetectsTampering(t *testing.T) {
	// A writes its hello, the offer, the confirmation and then control messages.
	for write, want := range []error{pake.ErrPassword, pake.ErrPassword, pake.ErrPassword, crypto.ErrOpen} {
		withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
			atA, atB := net.Pipe()
			connectOver(t, a, b, &tampering{atA, write}, atB)
			require.ErrorIs(t, b.err, want, "write %d", write)
			require.Error(t, a.err)
		})
	}
}

// fromAddr gives a pipe the remote address of a TCP connection.
type fromAddr struct {
	net.Conn
	addr string
}

func (c fromAddr) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.addr))
}

func TestConnectLimitsGuesses(t *testing.T) {
	withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
		const turn = 100 * time.Millisecond
		server := "[2001:db8::1]:1"
		// try connects from addr, and returns how long that took.
		try := func(addr, password string) time.Duration {
			began := time.Now()
			atA, atB := net.Pipe()
			a.config.Password = password
			connectOver(t, a, b, fromAddr{atA, server}, fromAddr{atB, addr})
			return time.Since(began)
		}
		for range 200 { // a port scanner tests no password
			conn, scanner := net.Pipe()
			require.NoError(t, scanner.Close())
			b.connect(t, fromAddr{conn, "192.0.2.1:1"})
		}
		firstGuess := time.Now()
		for range 99 {
			require.Zero(t, try("192.0.2.1:1", "guess"))
		}
		for range 3 { // successes do not count
			require.Less(t, try("192.0.2.1:2", "secret"), turn)
			requireCarries(t, a, b)
		}
		require.Zero(t, try("[::ffff:192.0.2.1]:3", "guess"))

		server = "192.0.2.9:1" // so that A does not wait for its own limit
		require.Less(t, try("192.0.2.2:1", "secret"), turn, "another address")
		requireCarries(t, a, b)
		try("192.0.2.1:4", "guess")
		require.Equal(t, turn, time.Since(firstGuess))
		require.ErrorIs(t, b.err, pake.ErrPassword)
	})
}

// After a pause, a server finds connections whose peers have sent their hello and given up.
func TestConnectOvertakesAbandonedExchanges(t *testing.T) {
	withStandalones(t, func(t *testing.T, _ *sleevetest.Network, a, b *standalone) {
		const proxy, turn = "192.0.2.1:1", 100 * time.Millisecond

		var abandoned sync.WaitGroup
		defer abandoned.Wait()
		config := b.config
		for range 300 {
			client, server := net.Pipe()
			abandoned.Go(func() { _, _ = b.overlay.Connect(t.Context(), fromAddr{server, proxy}, config) })

			_, err := control.Greet(client, control.Hello{Name: 99, KnowsAddr: true})
			require.NoError(t, err)
			synctest.Wait()
			require.NoError(t, client.Close())
		}

		for range 10 {
			began := time.Now()
			atA, atB := net.Pipe()
			connectOver(t, a, b, atA, fromAddr{atB, proxy})
			require.Less(t, time.Since(began), 2*turn)
			requireCarries(t, a, b)
		}
	})
}
