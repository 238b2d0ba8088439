//go:build !linux

package docker

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/host/namespace"
)

func divert(*namespace.Handle, netip.AddrPort) (func(), error) { return nil, errors.ErrUnsupported }
