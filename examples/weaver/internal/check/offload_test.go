package check

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestESPOffloadIsNeverAWarning(t *testing.T) {
	for _, tt := range []struct {
		sent     bool
		received reception
		says     string
	}{
		{true, inGRO, "ok       offload    ESP offload for IPv6 is in use\n"},
		{true, inIPStack, "gro on"},
		{true, notObserved, "no received packet"},
		{false, inGRO, "for receiving, but not for sending"},
		{false, inIPStack, "not in use; the optional module esp6_offload"},
		{false, notObserved, "not in use"},
	} {
		result := judgeESPOffload(6, tt.sent, tt.received)
		require.Equal(t, OK, result.State)

		var text strings.Builder
		require.NoError(t, Write(&text, []Result{result}))
		require.Contains(t, text.String(), tt.says)
	}
}

func TestGSOOff(t *testing.T) {
	judge := func(encrypted bool, states ...string) []Result {
		r := api.Report{Encryption: new(snapshot.Encryption)}
		for _, state := range states {
			links := []overlay.LinkStatus{{Overlay: "fastdp2", Offloads: map[string]string{gsoKey: state}}, {Overlay: "sleeve2"}}
			r.Router.Connections = append(r.Router.Connections, mesh.ConnStatus{Nickname: "db", Encrypted: encrypted, Links: links})
		}
		return judgeGSO(r)
	}

	require.Empty(t, judge(true, "in use", "in use; not tested yet"))

	list := judge(true, "in use", "off: segments are lost", "off: segments are lost; not tested yet")
	require.Len(t, list, 1)
	require.Equal(t, Warning, list[0].State)
	require.Regexp(t, "db and 1 more.*: segments are lost$", list[0].Text)
	require.Contains(t, list[0].Remedy, "upgrade the kernel")

	require.Contains(t, judge(false, "off: segments are lost")[0].Remedy, "driver")
	require.Equal(t, OK, judge(true, "off: "+gsoFoundOff)[0].State, "it may be off on purpose")
}

func TestNoOffloadWithoutGSO(t *testing.T) {
	var r api.Report
	links := []overlay.LinkStatus{{Overlay: "fastdp2", Offloads: map[string]string{gsoKey: "off: segments are lost"}}}
	r.Router.Connections = []mesh.ConnStatus{{Name: 2, Links: links}, {Name: 3}, {Name: 4}}

	tunnels := []snapshot.Tunnel{{Peer: 2, Offloaded: true}, {Peer: 3}, {Peer: 4, Offloaded: true}}
	require.True(t, sendsWithOffload(r, tunnels))
	require.False(t, sendsWithOffload(r, tunnels[:2]))
}
