package dnshold

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestHoldsPortWhileRestoring inspects port 53 while the Keeper waits for the kernel to accept its rules.
func TestHoldsPortWhileRestoring(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	if err := h.Do(CheckSharing); err != nil {
		labtest.Unavailable(t, err)
	}
	onHost := func(f func()) {
		_ = h.Do(func() error {
			f()
			return nil
		})
	}

	k := NewKeeper("weave", slog.Default())
	onHost(func() { k.Set(Addresses{Held: loopbacks, Shared: loopbacks}) })
	require.NoError(t, k.Err())

	watching := make(chan func(), 1)
	k.watch = func(_ context.Context, changed func()) error {
		watching <- changed
		return nil
	}

	// Only the notifications matter here, so Run ends before its first renewal.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, k.Run(ctx))
	notify := <-watching

	portIsFree := func() bool {
		other, err := h.ListenPacket("udp", ":53")
		if err == nil {
			other.Close()
		}
		return err == nil
	}

	var wasFree, wasRefused bool
	write := k.write
	k.write = func(addrs Addresses) error {
		const wait = 50 * time.Millisecond
		wasFree = portIsFree()
		wasRefused = refused(t, h.Namespace, "udp", "127.0.0.1:53", wait) || refused(t, h.Namespace, "udp", "[::1]:53", wait)
		return write(addrs)
	}
	flush := func() { require.NoError(t, h.Do(func() error { return Remove("weave") })) }

	flush()
	onHost(notify)
	require.True(t, wasFree, "a starting daemon must not be in another server's way")

	flush()
	onHost(notify)
	require.False(t, wasRefused)
	require.True(t, portIsFree())
	requireHeld(t, h.Namespace)

	onHost(notify)
	require.True(t, wasFree, "rules that still exist need no placeholders")
}
