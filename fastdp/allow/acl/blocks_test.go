package acl

import (
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
)

func TestMergedGrantsAllowTheSame(t *testing.T) {
	type access struct {
		addr     netip.Addr
		protocol allow.Protocol
		port     uint16
	}
	expand := func(into map[access]int, span Span, ports PortRange) {
		for addr := span.First; !span.Last.Less(addr); addr = addr.Next() {
			for port := ports.First; port <= ports.Last; port++ {
				into[access{addr, ports.Protocol, port}]++
			}
		}
	}

	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var grants []Grant
		want := map[access]int{}
		for range 4 {
			host, port := byte(random.IntN(10)), uint16(random.IntN(5))
			span := Span{netip.AddrFrom4([4]byte{10, 0, 0, host}), netip.AddrFrom4([4]byte{10, 0, 0, host + byte(random.IntN(3))})}
			ports := PortRange{[]allow.Protocol{allow.TCP, allow.UDP}[random.IntN(2)], port, port + uint16(random.IntN(2))}
			grants = append(grants, Grant{span, []PortRange{ports}})
			expand(want, span, ports)
		}
		for a := range want {
			want[a] = 1 // the blocks must not overlap
		}

		got := map[access]int{}
		for _, b := range MergeGrants(grants) {
			expand(got, Span{b.First, b.Last}, b.Ports)
		}
		require.Equal(t, want, got, "seed %d", seed)
	}
}
