package translate_test

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	. "github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// TestUFIDs compares UFIDs with the UFIDs of release 0.9, whose flows we adopt.
func TestUFIDs(t *testing.T) {
	udp := Proto{Set: true, Type: odp.TypeIPv4, IP: odp.ProtoUDP}
	for want, k := range map[string]FlowKey{
		"d94cce2b862b7406a1c96083fd667997": {Kind: KindSource, Port: 1, MAC: testbed.Here1},
		"66e3f4aa1d7be2fe857736c9c5bdc8df": {Kind: KindFromPort, Port: 1, MAC: testbed.Group, VLANs: VLANs{First: odp.TypeVLAN}, Proto: udp},
		"ab2e35cb116d4f3f94e723dd5074d020": {Kind: KindFlood, Port: 2, MAC: testbed.All, VNI: 0x1002, Outer: testbed.FromB},
		"4b25c31f3fc716107443dafd37b22821": {Kind: KindUserPort, Port: 65000, MAC: testbed.Here2},
	} {
		require.Equal(t, want, hex.EncodeToString([]byte(k.UFID())), k.Kind)
	}
}
