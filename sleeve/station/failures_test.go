package station

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// found founds a network on this machine, for others to join.
func found(t *testing.T, c Config) *Node {
	t.Helper()
	c.Listen = "127.0.0.1:0"
	n, err := Join(t.Context(), c)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	return n
}

// requireFails joins in vain. There must be one error, and the port free again. TestMain finds goroutines that are left.
func requireFails(t *testing.T, ctx context.Context, c Config, want error) error {
	t.Helper()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c.Listen = free.Addr().String()
	require.NoError(t, free.Close())
	n, err := Join(ctx, c)
	require.ErrorIs(t, err, want)
	require.Nil(t, n)
	s, again := compose.Listen(nil, c.Listen)
	require.NoError(t, again)
	require.NoError(t, s.Close())
	t.Log(err)
	return err
}

func TestUnusablePassword(t *testing.T) {
	for password, want := range map[string]string{"": "set Config.Plaintext", "${PASSWORD}": "AllowWeakPassword"} {
		_, err := Join(t.Context(), Config{Listen: "127.0.0.1:0", Password: password})
		require.ErrorContains(t, err, want)
	}

	found(t, Config{Plaintext: true})
	found(t, Config{Password: "${PASSWORD}", AllowWeakPassword: true})

	n := found(t, Config{Password: testPassword})
	require.ErrorContains(t, n.SetPasswords("${PASSWORD}"), "placeholder")
}

func TestWrongPassword(t *testing.T) {
	a := found(t, Config{Password: "right"})
	start := time.Now()
	requireFails(t, t.Context(), Config{Peers: []string{a.ListenAddr().String()}, Password: "wrong"}, mesh.ErrPassword)
	require.Less(t, time.Since(start), patience)
	requireFails(t, t.Context(), Config{Peers: []string{a.ListenAddr().String()}, Plaintext: true}, mesh.ErrPassword)
}

// TestNoPeerReachable: the error says why, unless the deadline was so short that the first attempt had not ended.
func TestNoPeerReachable(t *testing.T) {
	for limit := 100 * time.Millisecond; ; limit *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		err := requireFails(t, ctx, Config{Password: testPassword, Peers: []string{"127.0.0.1:1"}}, context.DeadlineExceeded)
		cancel()
		if errors.Is(err, syscall.ECONNREFUSED) {
			return
		}
		require.Less(t, limit, patience, "no reason in %q", err)
	}
}

// TestNoNameServer: joining ends with its context, and not when the resolver gives up.
func TestNoNameServer(t *testing.T) {
	usual := net.DefaultResolver
	defer func() { net.DefaultResolver = usual }()
	var gaveUp atomic.Bool
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		gaveUp.CompareAndSwap(false, errors.Is(ctx.Err(), context.DeadlineExceeded))
		return nil, ctx.Err()
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	requireFails(t, ctx, Config{Password: testPassword, Peers: []string{"peer.example"}}, context.DeadlineExceeded)
	require.False(t, gaveUp.Load())
}

func TestHostnameTaken(t *testing.T) {
	a := found(t, Config{Password: testPassword, Hostname: "web"})
	requireFails(t, t.Context(), Config{Password: testPassword, Peers: []string{a.ListenAddr().String()}, Hostname: "WEB.weave.local."}, ErrNameTaken)
}

// TestRangeExhausted has a network with room for two hosts. A third one can join when the second has left.
func TestRangeExhausted(t *testing.T) {
	small := Config{Password: testPassword, Network: netip.MustParsePrefix("10.9.0.0/30")}
	a := found(t, small)
	small.Listen, small.Peers = "127.0.0.1:0", []string{a.ListenAddr().String()}
	b, err := Join(t.Context(), small)
	require.NoError(t, err)
	require.NotEqual(t, a.Addr(), b.Addr())
	requireFails(t, t.Context(), small, ipam.ErrExhausted)
	require.NoError(t, b.Close())
	c, err := Join(t.Context(), small)
	require.NoError(t, err)
	require.Equal(t, b.Addr(), c.Addr())
	require.NoError(t, c.Close())
}

// TestCancelledMidway cancels at many moments between the first socket and the last step.
func TestCancelledMidway(t *testing.T) {
	a := found(t, Config{Password: "secret"})
	for after := time.Duration(0); ; after = after*3/2 + 100*time.Microsecond {
		ctx, cancel := context.WithTimeout(t.Context(), after)
		n, err := Join(ctx, Config{Listen: "127.0.0.1:0", Peers: []string{a.ListenAddr().String()}, Password: "secret"})
		cancel()
		if err == nil {
			require.NoError(t, n.Close())
			return
		}
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
}

func TestCloseDuringDial(t *testing.T) {
	a, err := Join(t.Context(), Config{Password: testPassword, Listen: "127.0.0.1:0"})
	require.NoError(t, err)
	dialled := make(chan error, 1)
	go func() {
		_, err := a.Dial("tcp", "10.32.0.99:80") // nobody is there
		dialled <- err
	}()
	time.Sleep(10 * time.Millisecond) // with less the call fails as well, only earlier
	require.NoError(t, a.Close())
	err = <-dialled
	require.True(t, errors.Is(err, net.ErrClosed), err)
	require.NoError(t, a.Close(), "twice")
	_, err = a.Listen("tcp", ":80")
	require.ErrorIs(t, err, net.ErrClosed)
}

// TestDamagedDir: the error names the damaged file, and says what to do. Without that file the program joins.
func TestDamagedDir(t *testing.T) {
	for file, damage := range map[string]func(path string){
		"ipam.db": func(path string) {
			s, err := ipam.OpenStore(path)
			require.NoError(t, err)
			require.NoError(t, s.Commit(ipam.Change{State: []byte{}}))
			require.NoError(t, s.Close())
		},
		"peer": func(path string) { require.NoError(t, os.WriteFile(path, nil, 0o600)) },
	} {
		c := Config{Password: testPassword, Listen: "127.0.0.1:0", Dir: t.TempDir()}
		path := filepath.Join(c.Dir, file)
		damage(path)
		_, err := Join(t.Context(), c)
		require.ErrorContains(t, err, path)
		require.ErrorContains(t, err, "delete it")
		require.NoError(t, os.Remove(path))
		n, err := Join(t.Context(), c)
		require.NoError(t, err)
		require.NoError(t, n.Close())
	}
}

func TestBadConfig(t *testing.T) {
	for want, c := range map[string]Config{
		"invalid peer address": {Peers: []string{"a b"}},
		"invalid host name":    {Hostname: "a b"},
		"not an IPv4 range":    {Network: netip.MustParsePrefix("fd00::/64"), Network6: netip.MustParsePrefix("fd01::/64")},
		"not between":          {Listen: "127.0.0.1:0", MTU: 10},
		"listen for peers":     {Listen: "nowhere"},
	} {
		_, err := Join(t.Context(), c)
		require.ErrorContains(t, err, want)
	}
}
