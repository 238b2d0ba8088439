package mesh

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// log keeps what is logged. It is safe for concurrent use.
type log struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *log) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *log) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestWaitPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one := start(t, inMemory(n, 1))
		heard := make(chan string, 1)
		var s gossip.Sender
		two := start(t, inMemory(n, 2, 1), func(r *Router) {
			var err error
			s, err = r.Join("ch", &echo{})
			require.NoError(t, err)
		})
		three := start(t, inMemory(n, 3, 2), func(r *Router) {
			_, err := r.Join("ch", &hearer{heard: heard})
			require.NoError(t, err)
		})
		require.NoError(t, two.WaitPeers(t.Context(), 2))
		require.Len(t, two.Members(), 3)
		require.NoError(t, s.Unicast(t.Context(), name(3), []byte("x")))
		require.Equal(t, "x", <-heard)
		err := one.WaitPeers(within(t, time.Minute), 3)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "mesh: 2 of 3 peers reachable: ")
		for _, r := range []*running{one, two, three} {
			r.stop()
		}
		require.ErrorIs(t, one.WaitPeers(t.Context(), 1), ErrClosed)
	})
}

// hearer passes unicasts on.
type hearer struct {
	echo
	heard chan string
}

func (h *hearer) OnUnicast(_ peer.Name, msg []byte) error {
	h.heard <- string(msg)
	return nil
}

// TestWaitPeersSaysWhy: each reason for being alone is in the error, at once where waiting is of no use.
func TestWaitPeersSaysWhy(t *testing.T) {
	for _, tt := range []struct {
		what    string
		targets []int
		change  func(*Config)
		is      error
		text    string
		waits   bool // until the context ends
	}{
		{"wrong password", []int{1}, func(c *Config) { c.Password = []byte("other") }, ErrPassword, "10.0.0.1:6783: password does not match", false},
		{"name taken", []int{1}, func(c *Config) { c.Name = name(1) }, ErrNameTaken, "the peer at 10.0.0.1:6783", false},
		{"no listener", []int{9}, nil, syscall.ECONNREFUSED, "10.0.0.9:6783", true},
		{"no targets", nil, nil, errNoTargets, "there are no targets", true},
		{"no port either", nil, func(c *Config) { c.Listen = netip.AddrPort{} }, errNoneListen, "Config.Listen is not set", true},
	} {
		t.Run(tt.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				one, two := inMemory(n, 1), inMemory(n, 2, tt.targets...)
				one.Password, two.Password = []byte("secret"), []byte("secret")
				if tt.change != nil {
					tt.change(&two)
				}
				first, second := start(t, one), start(t, two)
				err := second.WaitPeers(within(t, time.Minute), 1)
				require.ErrorIs(t, err, tt.is)
				require.ErrorContains(t, err, tt.text)
				require.Equal(t, tt.waits, errors.Is(err, context.DeadlineExceeded))
				first.stop()
				second.stop()
			})
		})
	}
}

// TestWatchMembers follows a peer that comes and goes.
func TestWatchMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		r, err := New(inMemory(n, 1))
		require.NoError(t, err)
		var seen [][]gossip.Member
		watched := make(chan struct{})
		go func() {
			defer close(watched)
			for members := range r.WatchMembers(t.Context()) {
				seen = append(seen, members)
			}
		}()
		ctx, stop := context.WithCancel(t.Context())
		go func() { _ = r.Run(ctx) }()
		synctest.Wait()
		require.Len(t, seen, 1)

		other, err := New(inMemory(n, 2, 1))
		require.NoError(t, err)
		leaving, leave := context.WithCancel(t.Context())
		go func() { _ = other.Run(leaving) }()
		require.NoError(t, r.WaitPeers(t.Context(), 1))
		synctest.Wait()
		require.Equal(t, r.Members(), seen[len(seen)-1])
		leave()
		time.Sleep(time.Minute)
		synctest.Wait()
		require.Equal(t, seen[0], seen[len(seen)-1])
		stop()
		<-watched
	})
}
