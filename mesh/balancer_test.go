package mesh

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOrdinaryAddressIsHardlyProbed(t *testing.T) {
	for what, tt := range map[string]struct {
		target, dials int
		older         bool
	}{
		"published":               {target: 2, dials: 1},
		"NAT":                     {target: 102, dials: 2},
		"Weave Net peer with NAT": {target: 102, dials: 1, older: true},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				s.forward(host(102), host(2))
				c := s.config(2)
				c.NoDeltas = tt.older
				two := start(t, c)
				synctest.Wait()

				target := host(tt.target).String()
				one := start(t, s.config(1, target))
				time.Sleep(time.Hour)
				require.EqualValues(t, tt.dials, s.dials.Load())
				require.Zero(t, one.Status().Terminations+two.Status().Terminations)
				require.Equal(t, 2, one.ExpectedPeers())
				require.Equal(t, []TargetStatus{{Address: target + ":6783", Direct: true, State: "connected"}}, one.Status().Targets)
			})
		})
	}
}

// The target has dialled this peer from behind NAT, and accepts no connections.
func TestProbesOfUndialableTargetEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		one := start(t, s.proxied(1, host(102)))
		start(t, s.proxied(2, sidecar))
		time.Sleep(time.Second)
		require.NoError(t, one.Connect(false, host(102).String()))

		time.Sleep(5 * time.Minute)
		dials, _ := s.work(time.Hour, one)
		require.Zero(t, dials)
		require.Empty(t, one.Status().Targets)
		require.Zero(t, one.Status().Terminations)
	})
}

func TestBalancerLeadsBackAtFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.forward(host(100), host(1))
		one := start(t, s.config(1, host(100).String()))
		require.NoError(t, one.WaitSync(t.Context()))
		require.Equal(t, 1, one.ExpectedPeers())

		s.forward(host(100), host(2), host(2), host(2), host(1), host(1))
		one.Forget(host(100).String())
		two := start(t, s.config(2, host(100).String()))
		require.NoError(t, two.WaitSync(t.Context()))
		require.Len(t, two.Peers(), 2)

		time.Sleep(time.Minute)
		require.Equal(t, 2, two.ExpectedPeers())
		require.Equal(t, []TargetStatus{{Address: "10.0.0.100:6783", Direct: true, State: "connected"}}, two.Status().Targets)
	})
}

// During a partition, the balancer leads each side only to itself, so only former neighbours lead back.
func TestBalancerAddressHealsPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.forward(host(100), hosts(1, 4)...)
		rs := s.replicas(1, 4, host(100).String())
		time.Sleep(time.Minute)

		between := func(change func(a, b netip.Addr)) {
			for _, a := range hosts(1, 2) {
				change(a, host(3))
				change(a, host(4))
			}
		}
		between(s.Cut)
		time.Sleep(20 * time.Minute)
		require.True(t, knows(2, rs...)())

		between(s.Heal)
		time.Sleep(10 * time.Minute)
		require.True(t, knows(4, rs...)())
	})
}
