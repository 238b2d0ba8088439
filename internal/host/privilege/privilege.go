// Package privilege names the missing privileges in the errors of requests to the kernel.
package privilege

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

const hint = " (this takes root, or the capabilities CAP_NET_ADMIN and CAP_SYS_ADMIN)"

// Wrap adds the failed operation to an error, and the required privileges if permission was denied. It
// returns nil if err is nil.
func Wrap(err error, operation string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrPermission) && !strings.Contains(err.Error(), hint):
		return fmt.Errorf("%s: %w%s", operation, err, hint)
	}
	return fmt.Errorf("%s: %w", operation, err)
}
