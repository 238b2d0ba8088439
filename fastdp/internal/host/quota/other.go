//go:build !linux

package quota

import (
	"context"
	"errors"
)

// Run works only on Linux.
func (*Keeper) Run(context.Context) error { return errors.ErrUnsupported }

// Remove does nothing.
func Remove(string) error { return nil }
