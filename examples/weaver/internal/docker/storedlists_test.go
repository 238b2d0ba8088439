package docker

import (
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
)

// TestStoredListsOnlyForMistakes matters because a daemon of 0.9 rejects the field.
func TestStoredListsOnlyForMistakes(t *testing.T) {
	stored := func(list, finished string) bool {
		config := &container.Config{Labels: map[string]string{accesslabel.From: list}}
		return describe(container.InspectResponse{Config: config, State: &container.State{FinishedAt: finished}}).StoredLists
	}

	const never, earlier = "0001-01-01T00:00:00Z", "2026-01-01T00:00:00Z"
	require.False(t, stored("web:53", earlier))
	require.False(t, stored("web:53/tcp,udp", never))
	require.True(t, stored("web:53/tcp,udp", earlier))
	require.True(t, stored("224.0.0.0/4", earlier))
}
