package flowrecords

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

func TestDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{})
		var hosts []*directory
		for name := range peer.Name(3) {
			d, err := newDirectory(bus.Node(gossip.Member{Name: name + 1}))
			require.NoError(t, err)
			hosts = append(hosts, d)
			go d.run(t.Context())
		}
		go bus.Run(t.Context())
		addr := netip.MustParseAddr("fd00::1")
		requireName := func(want string) {
			t.Helper()
			time.Sleep(time.Minute)
			for _, d := range hosts {
				d.expire()
				require.Equal(t, want, d.lookup(addr).Name)
			}
		}
		hosts[0].add(addr, listing{Identity: flowlog.Identity{Name: "first"}})
		requireName("first")
		require.True(t, hosts[0].records(3))
		require.False(t, hosts[0].records(4))

		// The address moves before its previous host has withdrawn it.
		hosts[1].add(addr, listing{Identity: flowlog.Identity{Name: "second"}})
		time.Sleep(time.Second)
		hosts[0].withdraw(addr)
		requireName("second")

		hosts[1].withdraw(addr)
		requireName("second")
		time.Sleep(lingerTime)
		requireName("")
	})
}

func TestServicesAreListedOnDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lists atomic.Int32
		clusterIP, hostPort := netip.MustParseAddrPort("10.96.0.1:80"), netip.MustParseAddrPort("192.0.2.1:8080")
		s := newServices(func(context.Context) (map[netip.AddrPort]string, error) {
			lists.Add(1)
			return map[netip.AddrPort]string{clusterIP: "shop/web", netip.AddrPortFrom(netip.Addr{}, 30080): "shop/public"}, nil
		}, slog.New(slog.DiscardHandler))
		go s.run(t.Context())
		time.Sleep(time.Hour)
		require.Zero(t, lists.Load())
		require.Empty(t, s.name(clusterIP))
		for range 200 {
			time.Sleep(time.Second)
			require.Equal(t, "shop/web", s.name(clusterIP))
			require.Equal(t, "shop/public", s.name(netip.MustParseAddrPort("192.0.2.1:30080")))
			require.Empty(t, s.name(hostPort))
		}
		require.EqualValues(t, 2, lists.Load(), "once for each unknown address")
	})
}

func TestParseCollector(t *testing.T) {
	for text, want := range map[string]string{
		" flows.example ": "flows.example:4739", "UDP://192.0.2.1:2055": "192.0.2.1:2055", "fd00::1": "[fd00::1]:4739", "[fd00::1]": "[fd00::1]:4739",
		"[fd00::1]:9": "[fd00::1]:9", "tcp://a:1": "", ":4739": "", "a:0": "", "a:70000": "", "a:b:c": "", " ": "",
	} {
		got, err := parseCollector(text)
		require.Equal(t, want, got, text)
		require.Equal(t, want == "", err != nil, text)
	}
}

func FuzzParseCollector(f *testing.F) {
	f.Add("udp://[fd00::1]:4739")
	f.Fuzz(func(t *testing.T, text string) {
		if address, err := parseCollector(text); err == nil {
			_, _, err = net.SplitHostPort(address)
			require.NoError(t, err)
		}
	})
}
