//go:build !linux

package podmandns

import (
	"errors"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func setFallback(namespace.Ref, []node.Workload) error { return errors.ErrUnsupported }
func removeFallback(namespace.Ref) error               { return errors.ErrUnsupported }
