//go:build !linux

package balancer

import (
	"context"
	"errors"

	"github.com/overweave/overweave/internal/host/namespace"
)

func inode(string) uint64                                       { return 1 }
func generation(*namespace.Handle) uint32                       { return 0 }
func watch(context.Context, func(map[int]bool)) error           { return errors.ErrUnsupported }
func write(*namespace.Handle, services, services) (bool, error) { return false, errors.ErrUnsupported }
func moveFlows(*namespace.Handle, services, services) error     { return errors.ErrUnsupported }
func watchRoutes(context.Context, func(map[int]bool)) error     { return errors.ErrUnsupported }
func (*routeState) update(*namespace.Handle, bool) error        { return errors.ErrUnsupported }
