package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnmatched(t *testing.T) {
	ran := []string{"TestPaths", "TestPaths/sleeve2", "TestPaths/ovs", "TestUpgrade"}

	for pattern, want := range map[string][]string{
		"^TestPaths$/^(sleeve2|ovs)$":     nil,
		"^TestPaths$/^(sleeve2|ovs-esp)$": {"^ovs-esp$"},
		"^Test(Paths|Upgrade|Reboot)$":    {"^TestReboot$"},
		"^TestReboot$/^debian$":           {"^TestReboot$", "^debian$"},
		"Paths/ovs/(guests|gate)":         nil,
		"Paths|Upgrade":                   nil,
	} {
		require.Equal(t, want, unmatched([]string{"-count=1", "-run=" + pattern, "./..."}, ran), pattern)
	}
	require.Empty(t, unmatched([]string{"./..."}, nil))
}
