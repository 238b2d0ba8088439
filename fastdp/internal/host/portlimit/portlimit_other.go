//go:build !linux

package portlimit

import (
	"context"
	"errors"
)

// Run returns errors.ErrUnsupported.
func Run(context.Context, Config) error { return errors.ErrUnsupported }
