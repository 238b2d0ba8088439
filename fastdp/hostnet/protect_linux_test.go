package hostnet_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/internal/kernel/device"
)

func TestPortIsProtectedBeforeItJoinsBridge(t *testing.T) {
	h, _ := start(t, hostnet.Config{SpoofGuard: true})

	refused := errors.New("refused")
	protect := func() error {
		link, err := device.Lookup("vethwepl1")
		require.NoError(t, err)
		require.Zero(t, link.Master)
		require.True(t, (*host.Host)(h).Gate().Filtered(link.Index))
		return refused
	}

	_, err := h.Attach(t.Context(), hostnet.Attachment{
		Port: "vethwepl1", NetNS: newNetNS(t).Path(), Addresses: prefixes("10.32.0.1/24"), Protect: protect,
	})
	require.ErrorIs(t, err, refused)
}
