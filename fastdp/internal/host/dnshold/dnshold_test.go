package dnshold

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRenewsUntilStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
		writes := make(chan []netip.Addr, 1000)
		k := NewKeeper("weave", slog.Default())
		k.write = func(addrs Addresses) error {
			writes <- addrs.Held
			return nil
		}
		k.watch = func(context.Context, func()) error { return nil }
		ctx, stop := context.WithCancel(t.Context())
		go k.Run(ctx)
		time.Sleep(time.Hour + time.Second)
		require.Empty(t, writes, "a server without addresses needs no rules")

		k.Set(Addresses{Held: []netip.Addr{b, a, b}})
		require.Equal(t, []netip.Addr{a, b}, <-writes)
		k.Set(Addresses{Held: []netip.Addr{a, b}})
		synctest.Wait()
		require.Empty(t, writes)
		for range 10 {
			last := time.Now()
			require.Equal(t, []netip.Addr{a, b}, <-writes)
			require.Less(t, time.Since(last), lifetime/2)
		}

		k.Set(Addresses{Held: []netip.Addr{a}})
		stop()
		require.Equal(t, []netip.Addr{a}, <-writes, "the last change is written")
		time.Sleep(time.Hour)
		require.Empty(t, writes)
	})
}

func TestRestoresAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writes := 0
		var foreignChange func()

		k := NewKeeper("weave", slog.Default())
		k.write = func(Addresses) error {
			writes++
			return nil
		}
		k.watch = func(_ context.Context, changed func()) error {
			foreignChange = changed
			return nil
		}

		k.Set(Addresses{Held: []netip.Addr{netip.MustParseAddr("10.32.0.1")}})
		require.Equal(t, 1, writes, "Set returns only when the rules are in place")

		go k.Run(t.Context())
		synctest.Wait()
		foreignChange()
		synctest.Wait()
		require.Equal(t, 2, writes)
	})
}
