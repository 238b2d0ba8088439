package core

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/mesh"
)

// FuzzAdvertise checks that each accepted value reaches the mesh, and that the mesh accepts it too.
func FuzzAdvertise(f *testing.F) {
	for text, want := range map[string]string{
		" 192.0.2.1 ": "192.0.2.1:0", "192.0.2.1:7000": "192.0.2.1:7000", "[FD00::1]": "[fd00::1]:0", "[fd00::1]:7": "[fd00::1]:7",
	} {
		got, err := parseAdvertise(text)
		require.NoError(f, err)
		require.Equal(f, want, got.String())
		f.Add(text)
	}
	for _, text := range []string{"host.example", ":7000", "0.0.0.0", "224.0.0.1:1", "fe80::1%eth0", "192.0.2.1:70000"} {
		_, err := parseAdvertise(text)
		require.ErrorContains(f, err, text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		at, err := parseAdvertise(text)
		if err != nil {
			return
		}

		var s node.Settings
		nodeConfig(Config{Name: 2, Host: netip.IPv4Unspecified(), Advertise: at}, nil).Tune(&s)
		require.Equal(t, at, s.Mesh.Advertise)
		s.Mesh.Plaintext = true
		_, err = mesh.New(s.Mesh)
		require.NoError(t, err)
	})
}
