package publicaddr

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

func TestIsPublic(t *testing.T) {
	for text := range strings.FieldsSeq(`0.0.0.0 10.255.255.255 100.100.100.200 127.0.0.1 168.63.129.16 169.254.169.254 172.31.0.1
		192.0.0.192 192.0.2.1 192.88.99.2 192.168.0.1 198.19.0.1 198.51.100.1 203.0.113.1 224.0.0.1 240.0.0.1 255.255.255.255
		:: ::1 ::10.0.0.1 ::ffff:10.0.0.1 ::ffff:11.0.0.1 ::ffff:0:10.0.0.1 64:ff9b::10.0.0.1 64:ff9b:1::1 100::1 100:0:0:1::1
		2001:0:b00:1::f5ff:fffe 2001:2::1 2001:20::1 2001:db8::1 2002:a00:1::1 3fff::1 5f00::1 fd00:ec2::254 fe80::1 fec0::1 ff0e::1`) {
		require.False(t, Contains(netip.MustParseAddr(text)), text)
	}
	for text := range strings.FieldsSeq(`1.0.0.0 9.255.255.255 11.0.0.0 100.63.255.255 100.128.0.0 172.15.255.255 172.32.0.0 192.0.1.0
		198.20.0.0 223.255.255.255 2001:200:: 2001:db9:: 2003:: 2a00::1`) {
		require.True(t, Contains(netip.MustParseAddr(text)), text)
	}
	require.False(t, Contains(netip.Addr{}))
}

func TestPublicExcludesExactlyThePrefixes(t *testing.T) {
	random := rand.New(rand.NewPCG(90, 2))
	for range 200 {
		excluded := []netip.Prefix{{}}
		for range random.IntN(8) {
			addr := netip.MustParseAddr([]string{"9.255.255.255", "11.0.0.0", "11.0.0.1", "192.0.1.7", "2003::", "2a00::1"}[random.IntN(6)])
			excluded = append(excluded, netip.PrefixFrom(addr, addr.BitLen()>>random.IntN(9)))
		}
		spans, all := Except(excluded), slices.Concat(specialPurpose, excluded[1:])
		for _, p := range all {
			s := acl.SpanOf(p)
			for _, addr := range []netip.Addr{s.First.Prev(), s.First, s.Last, s.Last.Next()} {
				want := addr.IsValid() && !slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(addr) })
				require.Equal(t, want, spans.Contains(addr), "%s without %s", addr, excluded)
			}
		}
	}
}
