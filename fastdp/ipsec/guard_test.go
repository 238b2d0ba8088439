package ipsec_test

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
)

func (c *connection) verify(end int) error { return c.ends[end].(*ipsec.Protection).Verify() }

func TestVerify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := twoHosts(t, ipsec.Config{RekeyAfter: time.Minute})
		c := connect(t, a, b, link{key: 1, rekeys: true})
		c.requireReady()
		for range 30 { // the counters restart with each new key
			requireBoth(t, a, b, ipsectest.Encrypted)
			require.NoError(t, c.verify(0))
			require.NoError(t, c.verify(1))
			after(7 * time.Second)
		}
		requireBoth(t, a, b, ipsectest.Encrypted)
		require.NoError(t, c.verify(0))
		require.NoError(t, c.verify(1))
		packet(a, b)
		for end := range c.ends {
			require.ErrorContains(t, c.verify(end), "bypass ESP", "one direction was not counted")
			require.False(t, c.ends[end].Status().Encrypted)
		}
		c.close()
		next := connect(t, a, b, link{key: 2, rekeys: true})
		next.requireReady()
		require.Error(t, next.verify(0), "the packets of the previous connection prove nothing")
	})
}

// A second peer with B's address must not take B's tunnel, even while a daemon restarts.
func TestSharedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := twoHosts(t, ipsec.Config{})
		second := func() error {
			tunnel := fastdp.Tunnel{Self: a.name, Remote: b.name + 1, Local: a.addr, RemoteAddr: b.addr, Port: tunnelPort, Key: new([32]byte)}
			_, err := a.p.Protect(tunnel, func([]byte) error { return nil }, func(error) {})
			return err
		}
		requireRefused := func() {
			t.Helper()
			require.ErrorContains(t, second(), "same address")
			requireBoth(t, a, b, ipsectest.Encrypted)
		}
		c := connect(t, a, b, link{key: 1})
		c.requireReady()
		after(time.Minute)
		requireRefused()

		c.close()
		a.stop()
		a.start()
		for range 8 { // B's kernel keeps sending
			requireRefused()
			after(5 * time.Second)
		}
		c = connect(t, a, b, link{key: 2})
		c.requireReady()
		c.close()
		requireRefused()
		after(ipsec.DefaultHold / 2)
		require.NoError(t, second(), "B is silent, so its address may have a new owner")
	})
}

func TestObserveGuard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := twoHosts(t, ipsec.Config{})
		type guard struct {
			ports []uint16
			plain []ipsec.Selector
		}
		var last atomic.Pointer[guard] // Run also calls the observer
		observe := func(ports []uint16, plain []ipsec.Selector) { last.Store(&guard{ports, plain}) }
		a.p.ObserveGuard(observe)
		require.Equal(t, []uint16{tunnelPort}, last.Load().ports)

		_, err := a.p.Allow(fastdp.Tunnel{Self: a.name, Remote: b.name, Local: a.addr, RemoteAddr: b.addr, Port: tunnelPort})
		require.NoError(t, err)
		want := []ipsec.Selector{{Src: netip.PrefixFrom(a.addr, 32), Dst: netip.PrefixFrom(b.addr, 32), Port: tunnelPort}}
		require.Equal(t, want, last.Load().plain)

		c := connect(t, a, b, link{key: 1})
		c.requireReady()
		require.Empty(t, last.Load().plain, "encryption takes precedence")
		c.close()
		a.stop()
		a.start()
		a.p.ObserveGuard(observe)
		require.Equal(t, want, last.Load().plain, "the tunnel was adopted")
		after(ipsec.DefaultHold)
		require.Empty(t, last.Load().plain)

		require.NoError(t, a.p.Guard(7001))
		require.NoError(t, a.p.Release(tunnelPort))
		require.Equal(t, []uint16{7001}, last.Load().ports)
	})
}

func TestRestartWithLessTrust(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := twoHosts(t, ipsec.Config{})
		for _, h := range [][2]*host{{a, b}, {b, a}} {
			_, err := h[0].p.Allow(fastdp.Tunnel{Self: h[0].name, Remote: h[1].name, Local: h[0].addr, RemoteAddr: h[1].addr, Port: tunnelPort})
			require.NoError(t, err)
		}
		restart := func(trusted netip.Addr) (plain []ipsec.Selector) {
			a.stop()
			a.cfg.Trusted = netip.PrefixFrom(trusted, 32)
			a.start()
			a.p.ObserveGuard(func(_ []uint16, list []ipsec.Selector) { plain = list })
			a.p.ObserveGuard(nil)
			return plain
		}
		require.Len(t, restart(b.addr), 1)
		requireBoth(t, a, b, ipsectest.Plain)
		require.Empty(t, restart(a.addr))
		require.Equal(t, ipsectest.Unsent, packet(a, b).Outcome)
		require.Equal(t, ipsectest.Refused, packet(b, a).Outcome)
	})
}
