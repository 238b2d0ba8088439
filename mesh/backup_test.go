package mesh

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/meshtest"
)

// The branch is peer 1. Its routing table prefers the fixed line.
var fixedLine, mobileLine, hubAddr = host(1), host(101), host(2)

// twoUplinks is the network of the branch.
type twoUplinks struct {
	*meshtest.Host // on the fixed line
	mobile         *meshtest.Host

	unreachable atomic.Bool // a router on the fixed line sends ICMP errors
	mobileDials atomic.Int32
}

func (u *twoUplinks) BackupSources(netip.Addr) []netip.Addr { return []netip.Addr{mobileLine} }

func (u *twoUplinks) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if from == mobileLine {
		u.mobileDials.Add(1)
		return u.mobile.Dial(ctx, from, to)
	}
	if u.unreachable.Load() {
		return nil, syscall.ENETUNREACH
	}
	return u.Host.Dial(ctx, from, to)
}

// A backupSite has a hub, and the configuration of a branch that dials the hub.
type backupSite struct {
	net     *meshtest.Network
	uplinks *twoUplinks
	hub     *running
	branch  Config
}

func newBackupSite(t *testing.T) *backupSite {
	n := meshtest.NewNetwork(10 * time.Millisecond)
	s := &backupSite{net: n, uplinks: &twoUplinks{Host: n.Host(fixedLine), mobile: n.Host(mobileLine)}}

	hub := inMemory(n, 2)
	hub.Password = []byte("a password for two uplinks")
	s.hub = start(t, hub)
	synctest.Wait() // a branch that dials before the hub listens is refused, and retries only after a pause

	s.branch = inMemory(n, 1, 2)
	s.branch.Network = s.uplinks
	s.branch.BackupSources = s.uplinks.BackupSources
	s.branch.Listen = netip.AddrPortFrom(netip.IPv4Unspecified(), DefaultPort)
	s.branch.Password = hub.Password
	return s
}

func (s *backupSite) startBranch(t *testing.T) *Router {
	r, err := New(s.branch)
	require.NoError(t, err)

	done := make(chan error, 1)
	go func() { done <- r.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-done) })
	return r
}

// lineInUse returns the address at which the hub sees the branch, or zero.
func (s *backupSite) lineInUse() netip.Addr { return connected(s.hub)[name(1)] }

func TestBackupUplinkAtBootAndReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBackupSite(t)
		s.net.Cut(fixedLine, hubAddr)
		branch := s.startBranch(t)
		time.Sleep(3 * time.Second)
		require.Equal(t, mobileLine, s.lineInUse())

		time.Sleep(10 * time.Minute)
		require.EqualValues(t, 1, s.uplinks.mobileDials.Load())
		require.Zero(t, branch.Status().Terminations, "attempts to return are not failures")

		s.net.Heal(fixedLine, hubAddr)
		for range (returnInterval + 5*time.Second) / time.Millisecond / 10 {
			time.Sleep(10 * time.Millisecond)
			require.Len(t, s.hub.Members(), 2, "the branch stays a member")
		}
		require.Equal(t, fixedLine, s.lineInUse())

		ended := branch.Status().Terminations
		time.Sleep(10 * time.Minute)
		require.Equal(t, ended, branch.Status().Terminations)
		require.EqualValues(t, 1, s.uplinks.mobileDials.Load())
	})
}

func TestBackupUplinkAfterICMPError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBackupSite(t)
		s.uplinks.unreachable.Store(true)
		s.startBranch(t)
		time.Sleep(500 * time.Millisecond)
		require.Equal(t, mobileLine, s.lineInUse())
	})
}

func TestBackupUplinkIsSparedWhileThePreferredUplinkWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBackupSite(t)
		s.startBranch(t)
		time.Sleep(time.Minute)
		require.Equal(t, fixedLine, s.lineInUse())

		s.hub.stop() // its host refuses connections
		time.Sleep(10 * time.Minute)
		require.Zero(t, s.uplinks.mobileDials.Load())
	})
}

func TestBackupUplinkIsRuledOut(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"without a password":  func(c *Config) { c.Password = nil },
		"to a trusted subnet": func(c *Config) { c.TrustedSubnets = []netip.Prefix{netip.PrefixFrom(hubAddr, 32)} },
		"by a bound address":  func(c *Config) { c.Listen = netip.AddrPortFrom(fixedLine, DefaultPort) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newBackupSite(t)
				s.net.Cut(fixedLine, hubAddr)
				change(&s.branch)
				s.startBranch(t)
				time.Sleep(time.Minute)
				require.Zero(t, s.uplinks.mobileDials.Load())
			})
		})
	}
}

// TestInboundConnectionOnBackupUplink lets the hub dial the branch's mobile address.
func TestInboundConnectionOnBackupUplink(t *testing.T) {
	setUp := func(t *testing.T) *backupSite {
		s := newBackupSite(t)
		listener, err := s.uplinks.mobile.Listen(t.Context(), netip.AddrPort{})
		require.NoError(t, err)
		s.branch.Listener = listener
		return s
	}

	t.Run("returns after an outage", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := setUp(t)
			s.startBranch(t)
			time.Sleep(time.Second)

			// This is what the hub does when its frames have moved.
			s.net.Cut(fixedLine, hubAddr)
			stalled := s.hub.view.Load().neighbours[name(1)]
			go s.hub.connector.dial(t.Context(), dial.Replacement(netip.AddrPortFrom(mobileLine, DefaultPort)), stalled.Session.ConnUID)
			time.Sleep(time.Minute)
			require.Equal(t, mobileLine, s.lineInUse())

			s.net.Heal(fixedLine, hubAddr)
			time.Sleep(returnInterval + 5*time.Second)
			require.Equal(t, fixedLine, s.lineInUse())
		})
	})

	t.Run("stays if the operator has chosen it", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := setUp(t)
			s.branch.Targets = nil
			s.startBranch(t)
			require.NoError(t, s.hub.Connect(false, mobileLine.String()))
			time.Sleep(10 * time.Minute)
			require.Equal(t, mobileLine, s.lineInUse())
		})
	})
}
