package readme

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPartsGuide checks that the guide builds examples/ethernet, and shows tested code.
func TestPartsGuide(t *testing.T) {
	// The blocks have no blank lines between them.
	compact := func(text string) string { return strings.ReplaceAll(text, "\n\n", "\n") }
	source := func(name string) string {
		text, err := os.ReadFile("../../" + name)
		require.NoError(t, err)
		return compact(string(text))
	}

	var blocks []string
	for _, block := range strings.Split(source("docs/guides/parts.md"), "\n```go\n")[1:] {
		code, _, _ := strings.Cut(block, "```")
		blocks = append(blocks, code)
	}
	require.Len(t, blocks, 8)

	_, program, _ := strings.Cut(source("examples/ethernet/main.go"), "\npackage main")
	require.Equal(t, "package main"+program, strings.Join(blocks[:6], ""))
	require.Equal(t, source("examples/ethernet/main_test.go"), blocks[6])
	require.Contains(t, source("examples/plainudp/carrier.go"), blocks[7])
}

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
