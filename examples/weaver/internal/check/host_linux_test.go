package check

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// TestWeaveNetRuns: with another port, the host would not reach its peers.
func TestWeaveNetRuns(t *testing.T) {
	require.NoError(t, os.WriteFile("/proc/self/comm", []byte("weaver"), 0)) // its name
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	frames, err := h.ListenPacket("udp4", ":6783")
	require.NoError(t, err)
	defer frames.Close()
	require.NoError(t, h.Do(func() error {
		r := checkPorts(t.Context(), &Config{Port: 6783})
		require.Len(t, r, 1)
		require.Contains(t, r[0].Text, "--replace-weave-net")
		require.Empty(t, r[0].Fix, "no command may stop Weave Net in an orderly way")
		require.NotContains(t, r[0].Text, "--port")
		return nil
	}))
}

// TestStoppedDaemon: the tunnels of a stopped daemon stay in the kernel with their port, and the next run uses them.
func TestStoppedDaemon(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	tunnels, err := h.ListenPacket("udp4", ":6784")
	require.NoError(t, err)
	defer tunnels.Close()
	require.NoError(t, h.Do(func() error {
		require.Len(t, checkPorts(t.Context(), &Config{Port: 6783}), 1)
		require.Equal(t, Warning, checkPorts(t.Context(), &Config{Port: 6783})[0].State)
		if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "vxlan-6784"}, PeerName: "other"}); err != nil {
			return err
		}
		require.Equal(t, OK, checkPorts(t.Context(), &Config{Port: 6783})[0].State)
		return nil
	}))
}
