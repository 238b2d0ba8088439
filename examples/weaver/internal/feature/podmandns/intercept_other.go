//go:build !linux

package podmandns

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/host/namespace"
)

func openRelay(namespace.Ref, rules, netip.Addr) (*relay, error) { return nil, errors.ErrUnsupported }
func routeQueries(namespace.Ref, string) error                   { return errors.ErrUnsupported }
