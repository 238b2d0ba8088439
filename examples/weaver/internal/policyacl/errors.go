package policyacl

import (
	"errors"
	"fmt"
	"syscall"
)

// Explain adds the likely cause to the errors of kernels that lack sets of concatenated ranges.
func Explain(err error) error {
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EOPNOTSUPP) {
		return fmt.Errorf("%w; network policies need nftables of Linux 5.6 or later, also for bridges (CONFIG_NF_TABLES_BRIDGE)", err)
	}
	return err
}
