package apitest

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// plainOverlay stands for a program's own overlay without encryption, such as GRE. It ignores its key.
type plainOverlay struct{ overlay.Overlay }

func (o plainOverlay) Prepare(p overlay.Params) (overlay.Link, error) {
	p.Key = nil
	return o.Overlay.Prepare(p)
}

// plainMesh runs two routers that have a password and prefer a plainOverlay, and returns the status of the
// router that dials. If withSealed is set, they also have an overlay that encrypts.
func plainMesh(t *testing.T, withSealed bool, trusted ...netip.Prefix) mesh.Status {
	network, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()

	var router *mesh.Router
	for i := range byte(2) {
		name, addr := peer.Name(i+1), netip.AddrFrom4([4]byte{10, 0, 0, i + 1})
		overlays := []overlay.Overlay{plainOverlay{frames.Overlay(name, "plain")}}
		if withSealed {
			overlays = append(overlays, frames.Overlay(name, "sealed"))
		}

		sw := must(vswitch.NewSwitch(vswitch.SwitchConfig{Self: name, Overlays: overlays}))
		router = must(mesh.New(mesh.Config{
			Name: name, Network: network.Host(addr), Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Targets: []string{"10.0.0.1"},
			Password: []byte("nY4kq0Zs7TfB2mWc9hXe"), TrustedSubnets: trusted,
		}))
		require.NoError(t, router.SetDataPlane(bareplane.Of(sw)))
		go sw.Run(t.Context())
		go router.Run(t.Context())
	}

	time.Sleep(30 * time.Second)
	return router.Status()
}

func TestPlainOverlayIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status := plainMesh(t, false)
		require.Empty(t, status.Connections)
		require.Contains(t, fmt.Sprint(status.Targets), "the link does not encrypt")
	})
}

func TestPlainOverlayYieldsToEncryptedOverlay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status := plainMesh(t, true)
		require.Len(t, status.Connections, 1)

		c := status.Connections[0]
		require.Equal(t, "sealed", c.Link.Overlay)
		require.True(t, c.Encrypted && c.Link.Encrypted && c.Link.Established, "%+v", c)
		require.Contains(t, c.Links[0].Reason, "the link does not encrypt")
	})
}

func TestPlainOverlayServesTrustedSubnet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		status := plainMesh(t, true, netip.MustParsePrefix("10.0.0.0/24"))
		require.Len(t, status.Connections, 1)

		c := status.Connections[0]
		require.Equal(t, "plain", c.Link.Overlay)
		require.True(t, c.Link.Established)
		require.False(t, c.Encrypted)
	})
}
