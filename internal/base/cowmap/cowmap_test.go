package cowmap

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMap(t *testing.T) {
	var m Map[string, int]
	require.Zero(t, m.Get("a"))
	require.Empty(t, m.All())
	m.Update(func(all map[string]int) { all["a"] = 1 })
	before := m.All()
	m.Update(func(all map[string]int) { all["a"], all["b"] = 2, 3 })
	require.Equal(t, map[string]int{"a": 1}, before, "a snapshot does not change")
	require.Equal(t, 2, m.Get("a"))
	require.Equal(t, 3, m.Get("b"))
}

func TestConcurrentUpdates(t *testing.T) {
	var m Map[int, int]
	var running sync.WaitGroup
	for range 8 {
		running.Go(func() {
			for i := range 100 {
				m.Update(func(all map[int]int) { all[i]++ })
			}
		})
	}
	running.Wait()
	for i := range 100 {
		require.Equal(t, 8, m.Get(i))
	}
}
