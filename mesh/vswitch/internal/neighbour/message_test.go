package neighbour

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

var sender = overlay.MAC{2, 0, 0, 0, 0, 1}

func ip(s string) []byte { return netip.MustParseAddr(s).AsSlice() }

func arp(dst, hw overlay.MAC, op byte, from, target string) []byte {
	return slices.Concat(dst[:], sender[:], []byte("\x08\x06"+arpEthernetIPv4), []byte{0, op}, hw[:], ip(from), make([]byte, 6), ip(target))
}

func nd(kind, flags, hopLimit byte, from, target string) []byte {
	header := []byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, ndLen, protoICMPv6, hopLimit}
	return slices.Concat([]byte{0x33, 0x33, 0, 0, 0, 1}, sender[:], header, ip(from), ip("ff02::1"), []byte{kind, 0, 0, 0, flags, 0, 0, 0}, ip(target))
}

var frames = []struct {
	name          string
	frame         []byte
	claim, target string
	indirect      bool
}{
	{"request", arp(broadcast, sender, 1, "10.0.0.1", "10.0.0.2"), "10.0.0.1", "10.0.0.2", false},
	{"unicast request", arp(overlay.MAC{2, 2}, sender, 1, "10.0.0.1", "10.0.0.2"), "10.0.0.1", "", false},
	{"broadcast reply", arp(broadcast, sender, 2, "10.0.0.1", "10.0.0.2"), "10.0.0.1", "", false},
	{"gratuitous", arp(broadcast, sender, 1, "10.0.0.1", "10.0.0.1"), "10.0.0.1", "", false},
	{"load balancer", arp(overlay.MAC{2, 2}, overlay.MAC{3, 0xbf}, 2, "10.0.0.1", "10.0.0.2"), "10.0.0.1", "", true},
	{"probe", arp(broadcast, sender, 1, "0.0.0.0", "10.0.0.2"), "", "", false},
	{"VLAN", slices.Insert(arp(broadcast, sender, 1, "10.0.0.1", "10.0.0.2"), 12, 0x81, 0, 0, 5), "", "", false},
	{"solicitation", nd(solicitation, 0, 255, "fd00::1", "fd00::2"), "fd00::1", "fd00::2", false},
	{"duplicate address detection", nd(solicitation, 0, 255, "::", "fd00::2"), "", "", false},
	{"advertisement", nd(advertisement, flagOverride, 255, "fe80::1", "fd00::2"), "fd00::2", "", false},
	{"proxy advertisement", nd(advertisement, 0, 255, "fe80::1", "fd00::2"), "", "", false},
	{"routed advertisement", nd(advertisement, flagOverride, 254, "fd00::2", "fd00::2"), "", "", false},
	{"echo request", nd(128, 0, 255, "fd00::1", "fd00::2"), "", "", false},
}

func TestParse(t *testing.T) {
	for _, tc := range frames {
		m, ok := Parse(tc.frame)
		require.Equal(t, tc.claim != "", ok, tc.name)
		if ok {
			target, _ := netip.ParseAddr(tc.target)
			require.Equal(t, Message{sender, netip.MustParseAddr(tc.claim), tc.indirect, target}, m, tc.name)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, tc := range frames {
		f.Add(tc.frame)
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		if m, ok := Parse(frame); ok {
			require.True(t, m.Claim.IsValid())
			require.True(t, !m.Target.IsValid() || m.Target.Is4() == m.Claim.Is4())
		}
	})
}
