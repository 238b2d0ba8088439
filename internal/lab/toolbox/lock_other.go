//go:build !linux

package toolbox

import (
	"errors"
	"os"
)

// The tools run only on Linux.
func flock(*os.File) error { return errors.ErrUnsupported }
