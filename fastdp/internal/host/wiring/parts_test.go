package wiring

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLeftovers checks that a change of the mode removes the parts that the new mode does not need, in reverse order.
func TestLeftovers(t *testing.T) {
	bridge, pair, packet := Part{partBridge, "weave"}, Part{partPair, "vethwe-datapath"}, Part{partPair, "vethwe-pcap"}
	datapath, direct := Part{partDatapath, "datapath"}, Part{partDatapath, "weave"}
	for _, tt := range []struct {
		made []Part
		to   Mode
		want []Part
	}{
		{nil, ModeDirect, nil},
		{[]Part{bridge, pair, datapath}, ModeBridged, nil},
		{[]Part{bridge, pair, datapath}, ModeBridge, []Part{datapath, pair}},
		{[]Part{bridge, pair, datapath}, ModeDirect, []Part{datapath, pair, bridge}},
		{[]Part{bridge, packet}, ModeBridge, nil},
		{[]Part{bridge, packet}, ModeBridged, []Part{packet}},
		{[]Part{datapath, {partFirewall, "old"}}, ModeBridge, []Part{datapath, {partFirewall, "old"}}},
		{[]Part{direct}, ModeBridge, []Part{direct}},
	} {
		require.Equal(t, tt.want, leftovers(tt.made, tt.to.wanted("weave")))
	}
	require.ErrorContains(t, Part{"house", "weave"}.remove(), "house")
}
