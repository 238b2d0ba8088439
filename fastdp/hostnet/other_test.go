//go:build !linux

package hostnet_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestUnsupported(t *testing.T) {
	_, err := hostnet.Open(hostnet.Config{Peer: overlay.Local{Name: 1}})
	require.ErrorIs(t, err, errors.ErrUnsupported)
}
