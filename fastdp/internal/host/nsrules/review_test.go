package nsrules

import (
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

func TestContradicts(t *testing.T) {
	addrs := func(texts ...string) (list []netip.Addr) {
		for _, text := range texts {
			list = append(list, netip.MustParseAddr(text))
		}
		return list
	}
	web, ended := netip.MustParseAddr("10.32.0.100"), netip.MustParseAddr("10.32.0.101")
	old := ServicesOf(backendMap{web: addrs("10.32.0.1", "10.32.0.2"), ended: addrs("10.32.0.3")})
	plain := translation{services: ServicesOf(backendMap{web: addrs("10.32.0.2")})}
	exit := translation{services: plain.services, exit: redirects{
		{servers: dockerResolver, verdict: drop}, {servers: netip.MustParsePrefix("10.32.0.7/32"), verdict: pass},
		{netip.MustParsePrefix("10.0.0.0/8"), toGateway, netip.MustParseAddr("10.32.0.9")},
	}}
	stale := staleFlows{services: true, exit: true, former: old.lost(plain.services)}
	const udp, syn, established = 0, 1, 2
	for name, tt := range map[string]struct {
		rules           translation
		kind            int
		dialed, reached string
		want            bool
	}{
		"current backend":             {plain, udp, "10.32.0.100:80", "10.32.0.2:80", false},
		"removed backend":             {plain, udp, "10.32.0.100:80", "10.32.0.1:80", true},
		"handshake with it":           {plain, syn, "10.32.0.100:80", "10.32.0.1:80", true},
		"connection with it":          {plain, established, "10.32.0.100:80", "10.32.0.1:80", false},
		"removed service":             {plain, udp, "10.32.0.101:80", "10.32.0.3:80", true},
		"untranslated":                {plain, udp, "10.32.0.100:80", "10.32.0.100:80", true},
		"refused":                     {plain, udp, "10.32.0.100:80", "10.32.0.7:0", true},
		"sidecar":                     {plain, udp, "10.32.0.100:80", "127.0.0.1:15001", false},
		"no service":                  {plain, udp, "10.32.0.5:80", "10.32.0.5:80", false},
		"query past the gateway":      {exit, udp, "10.0.0.1:53", "10.0.0.1:53", true},
		"connection past the gateway": {exit, established, "10.0.0.1:53", "10.0.0.1:53", true},
		"query to the gateway":        {exit, udp, "10.0.0.1:53", "10.32.0.9:53", false},
		"query to a former gateway":   {exit, udp, "10.0.0.1:53", "10.32.0.8:53", true},
		"query for a service":         {exit, udp, "10.32.0.100:53", "10.32.0.9:53", false},
		"query to the client":         {exit, udp, "10.32.0.7:53", "10.32.0.7:53", false},
		"query to a public server":    {exit, udp, "192.0.2.1:53", "192.0.2.1:53", false},
		"query to our own resolver":   {exit, udp, "127.0.0.11:53", "127.0.0.11:40000", false},
		"query after the exit":        {plain, udp, "10.0.0.1:53", "10.32.0.9:53", true},
	} {
		var e conntrack.Entry
		e.Original.Destination, e.Reply.Source = netip.MustParseAddrPort(tt.dialed), netip.MustParseAddrPort(tt.reached)
		if e.Original.Protocol, e.Replied = syscall.IPPROTO_TCP, tt.kind != syn; tt.kind == udp {
			e.Original.Protocol = syscall.IPPROTO_UDP
		}
		require.Equal(t, tt.want, stale.contradicts(tt.rules, &e), name)
	}

	var reversed conntrack.Entry
	reversed.Original = conntrack.Tuple{Source: netip.MustParseAddrPort("10.0.0.1:53"), Destination: netip.MustParseAddrPort("10.32.0.7:40000"), Protocol: syscall.IPPROTO_UDP}
	require.True(t, stale.contradicts(exit, &reversed))
	require.False(t, stale.contradicts(plain, &reversed))
}

func TestPendingReviewIsBounded(t *testing.T) {
	var pending staleFlows
	addr := netip.MustParseAddr("10.32.0.0")
	for range 2 * maxFormer {
		addr = addr.Next()
		pending.add(staleFlows{services: true, former: backendMap{addr: {addr}}})
	}
	require.Len(t, pending.former, maxFormer)
	require.True(t, pending.unknown)
}
