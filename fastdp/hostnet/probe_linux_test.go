package hostnet_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func TestProbesReuseMACAddresses(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	open := func(addr string) (p *hostnet.Probe, mac string) {
		p, err := h.OpenProbe(t.Context(), hostnet.ProbeConfig{Addresses: []netip.Prefix{netip.MustParsePrefix(addr)}})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, p.Close()) })
		var iface *net.Interface
		require.NoError(t, namespace.Do(p.NetNS(), func() (err error) { iface, err = net.InterfaceByName("ethwe"); return err }))
		return p, iface.HardwareAddr.String()
	}
	closed, first := open("10.32.0.1/12")
	require.NoError(t, closed.Close())
	_, second := open("10.32.0.2/12")
	_, third := open("10.32.0.3/12")
	require.Equal(t, first, second)
	require.NotEqual(t, second, third)
}
