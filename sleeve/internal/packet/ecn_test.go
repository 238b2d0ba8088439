package packet

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

const dscp = 46 << 2 // EF

// TestDecapsulate tests the table of RFC 6040, figure 4, for IPv4 and IPv6. The rest of the header does not change.
func TestDecapsulate(t *testing.T) {
	const ect0, dropped = 2, 0xff
	table := map[uint8][4]uint8{ // by inner field; columns: outer Not-ECT, ECT(1), ECT(0), CE
		notECT: {notECT, notECT, notECT, dropped},
		ect1:   {ect1, ect1, ect1, CE},
		ect0:   {ect0, ect1, ect0, CE},
		CE:     {CE, CE, CE, CE},
	}
	for inner, row := range table {
		for outer, want := range row {
			for _, v6 := range []bool{false, true} {
				for tags := range 3 {
					name := fmt.Sprintf("inner %d, outer %d, IPv6 %t, %d tags", inner, outer, v6, tags)
					f := linktest.ClassFrame(t, v6, dscp|inner, tags)
					ok := Decapsulate(f, 0xfc|uint8(outer)) // the outer DSCP stays outside
					require.Equal(t, want != dropped, ok, name)
					if ok {
						require.Equal(t, linktest.ClassFrame(t, v6, dscp|want, tags), f, name)
					}
				}
			}
		}
	}
	arp := append(make([]byte, 12), 8, 6, 0, 1)
	require.True(t, Decapsulate(arp, CE), "what has no field cannot be marked")
}

func TestTrafficClass(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		for class := range 256 {
			got, ok := TrafficClass(linktest.ClassFrame(t, v6, uint8(class), class%3))
			require.True(t, ok)
			require.EqualValues(t, class, got)
		}
		whole := linktest.ClassFrame(t, v6, 0xff, 2)
		for n := range whole[:40] {
			_, ok := TrafficClass(whole[:n])
			require.False(t, ok, n)
		}
		_, ok := TrafficClass(linktest.ClassFrame(t, v6, 0xff, ether.MaxTags+1))
		require.False(t, ok)
	}
}

func FuzzDecapsulate(f *testing.F) {
	for _, v6 := range []bool{false, true} {
		f.Add(linktest.ClassFrame(f, v6, 2, 0), uint8(3))
		f.Add(linktest.ClassFrame(f, v6, 0, 2), uint8(1))
	}
	f.Fuzz(func(t *testing.T, b []byte, outer uint8) {
		before := gopacket.NewPacket(append([]byte(nil), b...), layers.LayerTypeEthernet, gopacket.NoCopy)
		class, isIP := TrafficClass(b)
		sumBefore := uint16(0)
		at, v6, _ := ippacket.Find(b)
		if isIP && !v6 {
			sumBefore = checksum.Final(checksum.Sum(b[at:at+20], 0))
		}
		ok := Decapsulate(b, outer)
		if ip, is := before.Layer(layers.LayerTypeIPv4).(*layers.IPv4); is && isIP && !v6 && at == 14 && ip.TOS != class {
			t.Fatal("another class")
		}
		if !isIP || !ok {
			return
		}
		if after, _ := TrafficClass(b); after&^ECNMask != class&^ECNMask {
			t.Fatal("DSCP changed")
		}
		if !v6 && binary.BigEndian.Uint16(b[at+10:]) != 0xffff && checksum.Final(checksum.Sum(b[at:at+20], 0)) != sumBefore {
			t.Fatal("the checksum does not follow")
		}
	})
}
