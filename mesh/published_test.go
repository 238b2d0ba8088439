package mesh

import (
	"context"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A proxiedHost sees all inbound connections come from the address of a proxy.
type proxiedHost struct {
	Network
	proxy netip.Addr
}

func (h proxiedHost) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	l, err := h.Network.Listen(ctx, at)
	return proxiedListener{l, h.proxy}, err
}

type proxiedListener struct {
	net.Listener
	proxy netip.Addr
}

func (l proxiedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	port := c.RemoteAddr().(*net.TCPAddr).AddrPort().Port()
	return translatedConn{c, netip.AddrPortFrom(l.proxy, port)}, nil
}

var sidecar = netip.MustParseAddr("127.0.0.6")

// proxied returns the configuration of a host behind a proxy. All other hosts join through host 1.
func (s *site) proxied(i int, proxy netip.Addr) Config {
	c := s.config(i)
	c.Network = proxiedHost{c.Network, proxy}
	c.Password = []byte("secret")
	if i > 1 {
		c.Targets = []string{host(1).String()}
	}
	return c
}

func TestPublishedAddressesPreventAStar(t *testing.T) {
	for what, tt := range map[string]struct {
		proxy           netip.Addr
		peers, fullMesh int
	}{
		"sidecars":          {sidecar, 5, 0},
		"proxy on the seed": {host(1), 5, 0},
		"sparse":            {sidecar, 16, 4},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				var rs []*running
				for i := 1; i <= tt.peers; i++ {
					c := s.proxied(i, tt.proxy)
					c.FullMesh = tt.fullMesh
					rs = append(rs, start(t, c))
				}
				time.Sleep(time.Minute)
				dials, _ := s.work(10*time.Minute, rs...)
				require.Zero(t, dials)

				rs[0].stop()
				time.Sleep(5 * time.Second)
				require.True(t, knows(tt.peers-1, rs[1:]...)())
			})
		})
	}
}

// The seed has seen both former neighbours only at the sidecar's address, and they dial nobody.
func TestFormerNeighbourAtPublishedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		seed := start(t, s.proxied(1, sidecar))
		for i := 2; i <= 3; i++ {
			r := start(t, s.proxied(i, sidecar))
			time.Sleep(time.Minute)
			r.stop()
			time.Sleep(time.Minute)
		}

		for i := 2; i <= 3; i++ {
			c := s.proxied(i, sidecar)
			c.Targets = nil
			start(t, c)
		}
		time.Sleep(time.Minute)
		require.Len(t, seed.Peers(), 3)
	})
}

// startApart starts three peers. For hosts 2 and 3, each other's address leads to host 9.
func (s *site) startApart(change func(*Config)) (rs []*running) {
	s.forward(host(2), host(9))
	s.forward(host(3), host(9))
	for i := 1; i <= 3; i++ {
		c := s.proxied(i, sidecar)
		change(&c)
		rs = append(rs, start(s.t, c))
	}
	return rs
}

func TestStrangerAtPublishedAddress(t *testing.T) {
	for _, password := range []string{"secret", "other"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			c := s.config(9)
			c.Password = []byte(password)
			c.Admit = func(Peer, netip.AddrPort) error {
				t.Error("the stranger's application was asked")
				return nil
			}
			stranger := start(t, c)
			rs := s.startApart(func(*Config) {})
			time.Sleep(time.Hour)

			require.True(t, knows(3, rs...)())
			if password == "secret" {
				require.Empty(t, stranger.Status().Ended)
			} else {
				require.Len(t, stranger.Status().Ended, 2, "one attempt by each peer")
			}
			require.Empty(t, rs[1].Status().Ended)
			require.Len(t, rs[1].Status().Targets, 2, "the seed and the observed address")
		})
	}
}

func TestPublishedAddressGetsOnlyThePAKE(t *testing.T) {
	for _, least := range []Security{SecurityNone, SecurityLegacy} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			l, err := s.Host(host(9)).Listen(t.Context(), netip.AddrPort{})
			require.NoError(t, err)
			defer l.Close()

			var attempts atomic.Int64
			go func() {
				for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
					_, _ = conn.Write([]byte(legacyGreeting))
					got, _ := io.ReadAll(conn)
					assert.Len(t, got, len(legacyGreeting), "the router must send nothing after its public key")
					attempts.Add(1)
					_ = conn.Close()
				}
			}()

			s.startApart(func(c *Config) { c.MinSecurity = least })
			time.Sleep(10 * time.Minute)
			require.EqualValues(t, 2, attempts.Load())
		})
	}
}

// Host 4 routes the LAN of hosts 2 and 3 into the overlay. They connect, and so observe each other's addresses.
func TestPublishedAddressViaOverlay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		start(t, s.proxied(1, sidecar))
		two := start(t, s.proxied(2, sidecar))
		start(t, s.proxied(3, sidecar))
		time.Sleep(time.Minute)
		require.Len(t, connected(two), 2)

		c := s.proxied(4, sidecar)
		c.Listen = netip.AddrPort{}
		c.ViaOverlay = func(a netip.Addr) bool { return a != host(1) }
		four := start(t, c)

		time.Sleep(time.Minute)
		require.Len(t, four.Peers(), 4)
		require.Len(t, four.Status().Connections, 1)
	})
}

// Hosts 2 and 3 connect on their LAN, and then observe each other's private addresses. On the site of host 4,
// those addresses belong to host 9.
func TestObservedPrivateAddressGetsOnlyThePAKE(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		for i := 1; i <= 3; i++ {
			start(t, s.proxied(i, host(100)))
		}
		time.Sleep(time.Minute)
		s.Cut(host(1), host(3))
		s.Reset(host(1), host(3))

		stranger, err := s.Host(host(9)).Listen(t.Context(), netip.AddrPort{})
		require.NoError(t, err)
		time.AfterFunc(time.Minute, func() { _ = stranger.Close() })
		s.forward(host(2), host(9))
		s.forward(host(3), host(9))
		c := s.proxied(4, host(100))
		c.Listen = netip.AddrPort{}
		start(t, admittingWeaveNet(c))

		// Only a router that requires the PAKE omits version 1 from its header.
		headers := map[string]bool{}
		for conn, err := stranger.Accept(); err == nil; conn, err = stranger.Accept() {
			header, _ := io.ReadAll(io.LimitReader(conn, 7))
			headers[string(header)] = true
			_ = conn.Close()
		}
		require.Equal(t, map[string]bool{"weave\x02\x03": true}, headers)
	})
}
