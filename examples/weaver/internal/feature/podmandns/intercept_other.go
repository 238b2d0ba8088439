//go:build !linux

package podmandns

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/host/namespace"
)

func openRelay(namespace.Ref, rules, netip.Addr) (*relay, error) { return nil, errors.ErrUnsupported }
func setFallback(namespace.Ref, []node.Workload) error           { return errors.ErrUnsupported }
func removeFallback(namespace.Ref) error                         { return errors.ErrUnsupported }
