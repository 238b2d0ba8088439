package policyacl

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOldKernel checks that the error names the cause if the kernel refuses rules.
func TestOldKernel(t *testing.T) {
	err := Explain(fmt.Errorf("netlink receive: %w", syscall.EINVAL))
	require.EqualError(t, err, "netlink receive: invalid argument; network policies need nftables of Linux 5.6 or later, also for bridges (CONFIG_NF_TABLES_BRIDGE)")
}
