package readme

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLibraryExcerpts checks that each Go block of the guide is short, and is copied from tested code.
// Most of that code is in other modules, so this package cannot compile it.
func TestLibraryExcerpts(t *testing.T) {
	sources := []string{
		"mesh/stream_example_test.go",
		"internal/bench/grpc_test.go",
		"examples/raft/transport.go",
	}
	unindented := func(name string) string {
		text, err := os.ReadFile("../../" + name)
		require.NoError(t, err)
		return strings.ReplaceAll(string(text), "\t", "")
	}

	blocks := strings.Split(unindented("docs/guides/libraries.md"), "```go\n")[1:]
	require.Len(t, blocks, len(sources))
	for i, block := range blocks {
		code, _, _ := strings.Cut(block, "```")
		require.Contains(t, unindented(sources[i]), code)
		require.LessOrEqual(t, strings.Count(code, "\n"), 10)
	}
}
