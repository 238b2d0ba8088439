package peerclass

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFeatureOfOnePeerSplitsItsClass(t *testing.T) {
	classes := New[string](new(uint32))
	inKernel := map[uint32]map[string]bool{1: {}, 2: {}}
	settle := func() {
		left := func(peer string, class uint32) { delete(inKernel[class], peer) }
		joined := func(peer string, class uint32) { inKernel[class][peer] = true }
		classes.Settle(left, joined)
	}
	classes.Extend(map[string]Feature{"web": {ID: 1}, "db": {ID: 1}})
	settle()

	classes.Extend(map[string]Feature{"db": {ID: 2}})
	settle()

	members := maps.Collect(classes.Members())
	require.Equal(t, []Feature{{ID: 1}}, members["web"].Features)
	require.Equal(t, []Feature{{ID: 1}, {ID: 2}}, members["db"].Features)
	require.Equal(t, map[uint32]map[string]bool{1: {"web": true}, 2: {"db": true}}, inKernel)
}
