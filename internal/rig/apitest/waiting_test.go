package apitest

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestFirstAddressNamesMissingHost asks for the first address of a cluster whose other host is not up.
func TestFirstAddressNamesMissingHost(t *testing.T) {
	self, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	for name, tt := range map[string]struct {
		bootstrap ipam.Bootstrap
		silent    bool // the first attempt to connect is still under way
	}{
		"refused":  {},
		"silent":   {silent: true},
		"observer": {bootstrap: ipam.Observer()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := meshtest.NewNetwork(time.Millisecond)
				if tt.silent {
					network.Cut(self, other)
				}
				router, err := mesh.New(mesh.Config{Name: peer.Random(), Network: network.Host(self), Targets: []string{other.String()}})
				require.NoError(t, err)
				a, err := ipam.New(ipam.Config{Bus: router, Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: tt.bootstrap, Store: new(ipam.MemStore)})
				require.NoError(t, err)
				ctx, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer stop()
				running.Go(func() { _ = router.Run(ctx) })
				running.Go(func() { _ = a.Run(ctx) })

				limited, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_, err = a.Allocate(limited, "first", netip.Prefix{})
				require.ErrorIs(t, err, ipam.ErrNoRing)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorContains(t, err, other.String())
				require.NotRegexp(t, `\bring\b`, err.Error())
				t.Log(err)
			})
		})
	}
}
