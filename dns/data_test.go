package dns

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestMergeOneEntryAtATime compares a long chain of merges, with repeated keys, with a single delta.
func TestMergeOneEntryAtATime(t *testing.T) {
	const keys = 300

	var all []Entry
	for i := range 2000 {
		name := fmt.Sprintf("n%d.d.", i*7%keys)
		all = append(all, Entry{Hostname: name, Origin: peer1, Addr: addrOf(1), Version: int64(i % 11)})
	}

	merged := newDelta(1, []Entry{all[0]})
	for _, e := range all[1:] {
		merged = merged.Merge(newDelta(1, []Entry{e}))

		runs := merged.(*delta).runs
		require.LessOrEqual(t, len(runs), bits.Len(keys))
		require.Less(t, len(slices.Concat(runs...)), 2*keys, "repeated keys pile up")
	}
	require.Equal(t, newDelta(1, all).Encode(), merged.Encode())
}
