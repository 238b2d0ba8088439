package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const (
	floodedEntries = 512 // the smallest hash table that the kernel allows

	outsidePort   = "192.0.2.2:80"
	publishedPort = "192.0.2.1:80" // of the container "busy"
)

// TestConnectionFlood fills the conntrack table through one container, and checks that a neighbour and the host
// keep working. It needs a guest to itself, because the size of the table is a setting of the whole kernel.
func TestConnectionFlood(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.GuestKernel, lab.NFTables) {
		return
	}
	for _, name := range []string{"nf_conntrack_max", "nf_conntrack_buckets"} {
		path := "/proc/sys/net/netfilter/" + name
		before, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, fmt.Append(nil, floodedEntries), 0))
		defer func() { require.NoError(t, os.WriteFile(path, before, 0)) }()
	}

	t.Run("honest server", func(t *testing.T) { newFloodSite(t).serveQueries() })
	t.Run("outbound", func(t *testing.T) {
		s := newFloodSite(t)
		s.floodConnections(s.busy, outsidePort)
	})
	t.Run("inbound", func(t *testing.T) {
		s := newFloodSite(t)
		s.floodConnections(s.outside, publishedPort)
	})
	t.Run("inbound datagrams", func(t *testing.T) {
		s := newFloodSite(t)
		s.floodDatagrams(s.outside, publishedPort)
	})
	t.Run("outbound datagrams", func(t *testing.T) {
		s := newFloodSite(t)
		s.floodDatagrams(s.busy, outsidePort)
	})
}

// A floodSite is a host with the containers "busy" and "web", and a machine outside the overlay.
type floodSite struct {
	*host
	daemon             *lab.Cmd
	busy, web, outside *lab.Namespace
	resolver           string // of web
}

func newFloodSite(t *testing.T) *floodSite {
	l := labtest.New(t)
	s := &floodSite{host: addHost(t, l, "127.0.0.1")}
	outside, err := l.Host("outside")
	require.NoError(t, err)
	s.outside = outside.Namespace
	_, err = l.Link(s.Host, outside, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)
	require.NoError(t, s.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))

	s.serveDNS()
	s.daemon = s.start("--ipalloc-init", "consensus=1", "--expose", "--dns-listen-address", "0.0.0.0:53", "--resolv-conf", os.DevNull)
	s.busy = s.container("busy")
	s.web = s.container("web")
	busy := s.attach(api.AttachRequest{NetNS: s.busy.Path(), ID: "busy", DefaultRoute: true})
	web := s.attach(api.AttachRequest{NetNS: s.web.Path(), ID: "web", DefaultRoute: true})
	s.resolver = netip.AddrPortFrom(web.Gateway, 53).String()

	const publish = `table ip published { chain in {
		type nat hook prerouting priority -100; ip daddr 192.0.2.1 meta l4proto { tcp, udp } th dport 80 dnat to %s; }; }`
	nfttest.Run(t, s.Namespace, fmt.Sprintf(publish, busy.Addresses[0].Addr()))

	for _, server := range []*lab.Namespace{s.busy, s.outside} {
		listener, err := server.Listen("tcp", ":80") // its backlog holds the connections
		require.NoError(t, err)
		t.Cleanup(func() { listener.Close() })
	}
	return s
}

// connect opens a connection that lasts until the end of the test.
func (s *floodSite) connect(from *lab.Namespace, to string, timeout time.Duration) error {
	return from.Do(func() error {
		conn, err := net.DialTimeout("tcp", to, timeout)
		if err == nil {
			s.t.Cleanup(func() { conn.Close() })
		}
		return err
	})
}

func (s *floodSite) stats() (stats conntrack.Stats) {
	require.NoError(s.t, s.Do(func() (err error) {
		stats, err = conntrack.ReadStats()
		return err
	}))
	return stats
}

func (s *floodSite) limits() []problem.Problem {
	return slices.DeleteFunc(s.report().Problems, func(p problem.Problem) bool { return p.Code != problem.ConnectionsLimited })
}

// requireOthersWork checks that the daemon blames the busy container, and that the neighbour and the host can connect.
func (s *floodSite) requireOthersWork() {
	waitFor(s.t, func() bool { return len(s.limits()) > 0 })
	require.Contains(s.t, s.limits()[0].Text, "busy")

	require.NoError(s.t, s.connect(s.web, outsidePort, waitAtMost))
	require.NoError(s.t, s.connect(s.Namespace, outsidePort, waitAtMost))
}

// floodConnections fills the table with established connections.
func (s *floodSite) floodConnections(from *lab.Namespace, to string) {
	t := s.t

	// The daemon is frozen, so that the flood fills the whole table however slow the machine is.
	require.NoError(t, s.daemon.Process.Signal(syscall.SIGSTOP))
	for s.stats().Dropped == 0 || s.connect(s.web, outsidePort, 100*time.Millisecond) == nil {
		for range 16 {
			if s.connect(from, to, 100*time.Millisecond) != nil {
				break
			}
		}
	}
	require.NoError(t, s.daemon.Process.Signal(syscall.SIGCONT))

	for range floodedEntries / 16 { // more than the first eviction makes room for
		require.NoError(t, s.connect(s.web, outsidePort, waitAtMost))
		_ = s.connect(from, to, time.Millisecond) // the flood goes on
	}
	s.requireOthersWork()
	lookUpFrom(t, s.web, s.resolver, "web.weave.local.")

	require.NoError(t, s.daemon.Process.Signal(syscall.SIGTERM))
	<-s.ended
	require.NotContains(t, nfttest.Run(t, s.Namespace, "list tables"), "quota")
}

// floodDatagrams sends datagrams from ever new ports, so that the kernel recycles its whole table many times a second.
func (s *floodSite) floodDatagrams(from *lab.Namespace, to string) {
	raw, err := from.DialContext(s.t.Context(), "ip4:udp", netip.MustParseAddrPort(to).Addr().String())
	require.NoError(s.t, err)
	defer raw.Close()

	var flood sync.WaitGroup
	defer flood.Wait()
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	flood.Go(func() {
		for port := uint16(1); ctx.Err() == nil; port++ {
			_, _ = raw.Write([]byte{byte(port >> 8), byte(port), 0, 80, 0, 8, 0, 0}) // a UDP header without a checksum
		}
	})

	s.requireOthersWork()
	waitFor(s.t, func() bool {
		require.NoError(s.t, s.connect(s.web, outsidePort, waitAtMost))
		return throttleDrops.MatchString(nfttest.Run(s.t, s.Namespace, "list ruleset"))
	})
}

// throttleDrops matches a rule that has dropped packets of a throttled workload.
var throttleDrops = regexp.MustCompile(`@throttled4 .* counter packets [1-9]`)

// serveQueries lets the busy container answer 250 queries a second, each from a new port, until the kernel has recycled the
// whole table. Every query must be answered, unless the kernel itself has found no entry to recycle.
func (s *floodSite) serveQueries() {
	t := s.t
	server, err := s.busy.ListenPacket("udp", ":80")
	require.NoError(t, err)
	defer server.Close()
	go func() {
		buf := make([]byte, 16)
		for {
			n, client, err := server.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = server.WriteTo(buf[:n], client) // the client notices a failure
		}
	}()

	var refused uint32
	ask := func(port int) {
		conn, err := s.outside.ListenPacket("udp", fmt.Sprint(":", port))
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.WriteTo([]byte("query"), net.UDPAddrFromAddrPort(netip.MustParseAddrPort(publishedPort)))
		require.NoError(t, err)

		waitFor(t, func() bool {
			require.NoError(t, conn.SetDeadline(time.Now().Add(100*time.Millisecond)))
			if _, _, err := conn.ReadFrom(make([]byte, 16)); err == nil {
				return true
			}
			require.Empty(t, s.limits())
			before := refused
			refused = s.stats().Dropped
			return refused > before
		})
	}

	pace := time.NewTicker(time.Second / 250)
	defer pace.Stop()
	for i := range 2*floodedEntries + 64 {
		<-pace.C
		ask(1024 + i)
	}

	require.NotZero(t, s.stats().Recycled)
	require.Less(t, refused, uint32(10))
	require.Empty(t, s.limits())
	require.NoError(t, s.connect(s.web, outsidePort, waitAtMost))
	require.NoError(t, s.connect(s.Namespace, outsidePort, waitAtMost))
}
