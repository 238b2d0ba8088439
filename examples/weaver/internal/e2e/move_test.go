package e2e

import (
	"context"
	"net/http"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestFixedAddressMoves asks for the address of a container on another host, in each way that a runtime can.
// Podman and the CNI plugin send the same request as "weaver attach", and stop a container as this test does.
func TestFixedAddressMoves(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const flags = "--mode=bridge --ipalloc-grace=1h"
	socket := labtest.TempDir(t) + "/plugin.sock"
	m := tunnelHosts(t, "10.99.0.%d", flags, flags+" --plugin --plugin-mesh-socket="+socket)
	a, b := m[0], m[1]
	t.Cleanup(func() {
		require.NoError(t, plugin.Relay{Socket: socket, Control: b.socket()}.End(context.Background()))
	})
	target := b.host.container("target")
	for address, claim := range map[string]func(netip.Prefix) error{
		"10.32.0.41/12": func(addr netip.Prefix) error {
			_, err := b.client().Attach(t.Context(), api.AttachRequest{NetNS: target.Path(), Addresses: []netip.Prefix{addr}})
			return err
		},
		"10.32.0.42/12": func(addr netip.Prefix) error {
			_, err := b.client().WeaveNet(t.Context(), http.MethodPut, "/ip/client/"+addr.String())
			return err
		},
		"10.32.0.43/12": func(addr netip.Prefix) error {
			request := map[string]string{"PoolID": "weavepool", "Address": addr.Addr().String()}
			return b.client().Call(t.Context(), http.MethodPost, plugin.Path+"IpamDriver.RequestAddress", request, nil)
		},
	} {
		addr := netip.MustParsePrefix(address)
		id := "holder" + addr.Addr().String()
		a.attach(api.AttachRequest{ID: id, NetNS: a.host.container(id).Path(), Addresses: []netip.Prefix{addr}})
		require.ErrorContains(t, claim(addr), "owned by other peer")
		require.NoError(t, a.client().Detach(t.Context(), api.DetachRequest{ID: id, Reserve: true}))
		require.NoError(t, claim(addr))
	}
}
