//go:build !linux

package descriptor

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
)

// Dup returns an error that wraps [errors.ErrUnsupported].
func Dup[C syscall.Conn](...C) ([]*os.File, error) {
	return nil, fmt.Errorf("hand over files on %s: %w", runtime.GOOS, errors.ErrUnsupported)
}
