package routing

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
)

func TestSilenceJustifiesFailover(t *testing.T) {
	first, second := netip.MustParseAddr("fd07::5"), netip.MustParseAddr("fd07::6")
	for name, c := range map[string]struct {
		macs     map[netip.Addr]string // the neighbours that respond before the link falls silent
		gateways []netip.Addr
		router   bool
		want     bool
	}{
		"one machine":                      {macs: map[netip.Addr]string{first: "a"}},
		"one machine with two addresses":   {macs: map[netip.Addr]string{first: "a", second: "a"}},
		"one gateway":                      {macs: map[netip.Addr]string{second: "b"}, gateways: []netip.Addr{second}},
		"a gateway that never responded":   {macs: map[netip.Addr]string{first: "a"}, gateways: []netip.Addr{second}},
		"a machine and a gateway":          {macs: map[netip.Addr]string{first: "a", second: "b"}, gateways: []netip.Addr{second}, want: true},
		"two machines":                     {macs: map[netip.Addr]string{first: "a", second: "b"}, want: true},
		"the router that the route is via": {macs: map[netip.Addr]string{first: "a"}, router: true, want: true},
	} {
		var table []device.Neighbour
		for addr, mac := range c.macs {
			table = append(table, device.Neighbour{Addr: addr, Resolved: true, MAC: mac})
		}
		l, now, use := new(linkMonitor), time.Now(), linkUse{active: true, gateways: c.gateways}
		l.observe(now, table, use)
		for range silentRounds + 1 {
			now = now.Add(probeInterval)
			l.observe(now, []device.Neighbour{{Addr: first}}, use)
		}
		hop := device.NextHop{Router: c.router}
		m := Manager{links: map[device.NextHop]*linkMonitor{hop: l}}
		silent, conclusive := m.silence([]device.NextHop{hop})
		require.True(t, silent, name)
		require.Equal(t, c.want, conclusive, name)
	}
}
