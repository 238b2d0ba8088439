// Package privilege names the missing privileges in the errors of requests to the kernel.
package privilege

import (
	"errors"
	"fmt"
	"os"
)

const hint = " (this takes root, or the capabilities CAP_NET_ADMIN and CAP_SYS_ADMIN)"

// Wrap adds the failed operation to an error, and the required privileges if permission was denied. It
// returns nil if err is nil.
func Wrap(err error, operation string) error {
	if err == nil {
		return nil
	}

	_, hasHint := errors.AsType[hintedError](err)
	if errors.Is(err, os.ErrPermission) && !hasHint {
		err = hintedError{err}
	}
	return fmt.Errorf("%s: %w", operation, err)
}

// A hintedError names the required privileges after its cause.
type hintedError struct{ cause error }

func (e hintedError) Error() string { return e.cause.Error() + hint }
func (e hintedError) Unwrap() error { return e.cause }
