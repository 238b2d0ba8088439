package hosts

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
)

var home = []netip.Prefix{netip.MustParsePrefix("2a00:1::/64")}

// A lanKernel has link prefixes that a test can change.
type lanKernel struct {
	machine.Kernel
	events   chan struct{}
	watchErr error

	mu       sync.Mutex
	prefixes []netip.Prefix
	readErr  error
}

func (k *lanKernel) LinkPrefixes() ([]netip.Prefix, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.prefixes, k.readErr
}

func (k *lanKernel) WatchSubnets(ctx context.Context, changed func()) error {
	for k.watchErr == nil {
		select {
		case <-ctx.Done():
			return nil
		case <-k.events:
			changed()
		}
	}
	return k.watchErr
}

// set changes the result of LinkPrefixes without a notification.
func (k *lanKernel) set(prefixes []netip.Prefix, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.prefixes, k.readErr = prefixes, err
}

// announce is like set, but notifies the tracker and waits for its reaction.
func (k *lanKernel) announce(prefixes []netip.Prefix, err error) {
	k.set(prefixes, err)
	k.events <- struct{}{}
	synctest.Wait()
}

// follow runs the part of a Tracker that follows the LAN. It returns a function for the prefixes
// that the Tracker had when it last reported a change.
func follow(t *testing.T, k *lanKernel) (reported func() []netip.Prefix) {
	k.events = make(chan struct{})
	tracker := &Tracker{lan: lan{read: k.LinkPrefixes}}

	var mu sync.Mutex
	latest := tracker.lan.prefixes()
	tracker.cfg = Config{Machine: &machine.Machine{Kernel: k}, Log: slog.New(slog.DiscardHandler), Changed: func() {
		mu.Lock()
		defer mu.Unlock()
		latest = tracker.lan.prefixes()
	}}

	links := make(chan struct{}, 1)
	go tracker.watchHost(t.Context(), make(chan struct{}, 1), links)
	go tracker.followLAN(t.Context(), links)
	synctest.Wait()

	return func() []netip.Prefix {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		return latest
	}
}

func TestVanishedPrefixLingers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &lanKernel{prefixes: home}
		reported := follow(t, k)

		// One reading misses the prefix.
		k.announce(nil, nil)
		require.Equal(t, home, reported())
		k.set(home, nil)
		time.Sleep(2 * linger)
		require.Equal(t, home, reported())

		k.announce(nil, nil)
		time.Sleep(linger)
		require.Empty(t, reported())

		// The kernel does not announce every loss.
		k.announce(home, nil)
		k.set(nil, nil)
		time.Sleep(poll + linger)
		require.Empty(t, reported())
	})
}

func TestUnreadableLANStaysClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &lanKernel{readErr: syscall.EMFILE}
		reported := follow(t, k)
		require.Equal(t, everywhere, reported())

		k.set(nil, nil)
		time.Sleep(retry)
		require.Empty(t, reported())

		k.announce(home, nil)
		k.announce(nil, syscall.EMFILE)
		time.Sleep(time.Minute)
		require.Equal(t, home, reported())
	})
}

func TestLANIsPolledWithoutNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &lanKernel{watchErr: syscall.EMFILE}
		reported := follow(t, k)

		k.set(home, nil)
		time.Sleep(retry)
		require.Equal(t, home, reported())
	})
}
