package stats

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMedian(t *testing.T) {
	require.Zero(t, Median(nil))
	require.Equal(t, 2.0, Median([]float64{3, 1, 2}))
	require.Equal(t, 2.5, Median([]float64{4, 1, 2, 3}))
}

// The expected ranks are those of the tables for the sign test.
func TestMedianInterval(t *testing.T) {
	for n, rank := range map[int]int{0: 0, 5: 0, 6: 1, 8: 1, 9: 2, 12: 3, 20: 6, 100: 40} {
		var values []float64
		for i := range n {
			values = append(values, float64(n-i))
		}

		low, high, enough := MedianInterval(values)
		require.Equal(t, rank > 0, enough, n)
		if enough {
			require.Equal(t, []int{rank, n + 1 - rank}, []int{int(low), int(high)}, n)
		}
	}
}
