package udp

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestGrowBuffer simulates macOS, which refuses a size above its limit.
func TestGrowBuffer(t *testing.T) {
	for limit, want := range map[int]int{8 << 20: socketBuffer, 1800 << 10: 1 << 20, 9216: 0} {
		got := 0
		growBuffer(func(size int) error {
			if size > limit {
				return syscall.ENOBUFS
			}
			got = size
			return nil
		})
		require.Equal(t, want, got, limit)
	}
}
