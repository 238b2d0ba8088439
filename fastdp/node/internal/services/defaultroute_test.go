package services

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// TestChooseGateway checks that the gateway is an address of the host whose subnet contains that of the container.
func TestChooseGateway(t *testing.T) {
	list := func(texts ...string) (out []netip.Prefix) {
		for _, s := range texts {
			out = append(out, netip.MustParsePrefix(s))
		}
		return out
	}
	for _, tt := range []struct {
		host, container []netip.Prefix
		want            string
	}{
		{list("10.32.0.1/12"), list("10.33.0.7/12"), "10.32.0.1"},
		{list("10.32.0.1/12"), list("10.32.1.7/24"), "10.32.0.1"},
		{list("10.32.2.1/24", "10.32.1.1/24"), list("10.32.1.7/24"), "10.32.1.1"},
		{list("10.32.2.1/24"), list("10.32.1.7/24", "10.32.2.7/24"), "10.32.2.1"},
		{list("10.32.2.1/24"), list("10.32.1.7/12"), ""},
	} {
		got, err := new(Gateways).chooseGateway(tt.host, tt.container)
		if tt.want == "" {
			require.ErrorIs(t, err, workload.ErrUnsupported)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, tt.want, got.String())
	}
}

// TestGatewayWaits checks that no container gets an address of the host as its gateway before that is known to stay.
func TestGatewayWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := hostaddr.Open(hostaddr.Config{Machine: machine.Real(), Bridge: "lo", Range: netip.MustParsePrefix("127.0.0.0/8")})
		require.NoError(t, err)
		g := NewGateways(GatewaysConfig{HostAddrs: e, Expose: true})
		container := []netip.Prefix{netip.MustParsePrefix("127.0.0.2/8")}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _, err = g.Choose(ctx, workload.Record{}, container)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		go (&hostaddr.Keeper{Set: e}).Run(t.Context(), nil)
		gateway, _, err := g.Choose(t.Context(), workload.Record{}, container)
		require.NoError(t, err)
		require.Equal(t, "127.0.0.1", gateway.String())
	})
}
