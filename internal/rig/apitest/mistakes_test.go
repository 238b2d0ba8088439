package apitest

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestDatapathMistakesAreReported(t *testing.T) {
	for _, c := range []struct {
		name, bridge, password, want string
		unshared                     bool
	}{
		{name: "no password", bridge: "weave"},
		{name: "Open vSwitch falls back to sleeve", password: "secret"},
		{name: "no Forwarder", unshared: true, want: "set SwitchConfig.Forwarder"},
		{name: "no Protector", bridge: "weave", password: "secret", want: "set fastdp.Config.Protector"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				forwarder := vswitch.NewForwarder(self)
				d := must(fastdp.New(fastdp.Config{Self: self, Forwarder: forwarder, Bridge: c.bridge, UserPort: "tap0"}))
				if c.unshared {
					forwarder = nil
				}
				sw := must(vswitch.NewSwitch(vswitch.SwitchConfig{Self: self, Forwarder: forwarder, Overlays: d.Overlays()}))
				at := netip.MustParseAddrPort("10.0.0.1:6783")
				r := must(mesh.New(mesh.Config{
					Name: self, Network: meshtest.NewNetwork(0).Host(at.Addr()), Listen: at, Password: []byte(c.password), Switch: sw,
				}))
				ctx, cancel := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer cancel()
				for _, e := range []engine{sw, r} {
					running.Go(func() { _ = e.Run(ctx) })
				}
				synctest.Wait()
				problems := strings.Join(r.Status().Problems, "\n")
				require.Contains(t, problems, c.want)
				require.Equal(t, c.want == "", problems == "", problems)
			})
		})
	}
}
