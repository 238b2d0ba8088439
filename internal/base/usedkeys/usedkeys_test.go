package usedkeys

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUsesAreSeparate(t *testing.T) {
	var s Set
	require.True(t, s.Add([]byte("key"), "a"))
	require.True(t, s.Add([]byte("key"), "b"))
	require.True(t, s.Add([]byte("other"), "a"))
	require.False(t, s.Add([]byte("key"), "a"))
}

func TestRemembersRecentKeysInBoundedMemory(t *testing.T) {
	var s Set
	key := func(i int) []byte { return fmt.Append(nil, i) }
	require.True(t, s.Add([]byte("retried"), ""))
	for i := range 10 * Capacity {
		require.True(t, s.Add(key(i), ""))
		if i%(Capacity-1) == 0 {
			require.False(t, s.Add([]byte("retried"), ""), "after %d keys", i)
		}
	}
	require.LessOrEqual(t, len(s.current)+len(s.previous), 2*Capacity)
	require.False(t, s.Add(key(9*Capacity+2), ""))
	require.True(t, s.Add(key(0), ""), "old keys are forgotten")
}
