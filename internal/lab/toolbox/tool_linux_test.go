package toolbox

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fake returns a tool whose only file has the given content, and whose build ends with the given error.
func fake(version, recipe, content string, failure error) Tool {
	build := func(_ context.Context, scratch string) (string, error) {
		result := filepath.Join(scratch, "result")
		if err := os.Mkdir(result, 0o755); err != nil {
			return "", err
		}
		if err := os.WriteFile(filepath.Join(result, "file"), []byte(content), 0o644); err != nil {
			return "", err
		}
		return result, failure
	}
	return Tool{name: "fake", version: version, recipe: recipe, build: build}
}

func fetchAndRead(t *testing.T, tool Tool) string {
	t.Helper()
	require.NoError(t, tool.Fetch(t.Context()))

	path, err := tool.Path("file")
	require.NoError(t, err)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(content)
}

func TestEachVersionIsFetchedOnce(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())

	require.Equal(t, "first", fetchAndRead(t, fake("1", "a", "first", nil)))
	require.Equal(t, "new version", fetchAndRead(t, fake("2", "a", "new version", nil)))
	require.Equal(t, "new recipe", fetchAndRead(t, fake("1", "b", "new recipe", nil)))
	require.Equal(t, "first", fetchAndRead(t, fake("1", "a", "built again", nil)))
}

func TestFailedFetchLeavesNothing(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	root, err := Root()
	require.NoError(t, err)
	scratch := filepath.Join(root, "fake.partial")

	broken := fake("1", "", "partial", io.EOF)
	require.ErrorIs(t, broken.Fetch(t.Context()), io.EOF)
	_, err = broken.Path()
	require.ErrorContains(t, err, "make tools TOOLS=fake")
	require.NoDirExists(t, scratch)

	// A killed process cannot clean up, so the next fetch does.
	require.NoError(t, os.MkdirAll(filepath.Join(scratch, "result"), 0o755))
	require.Equal(t, "whole", fetchAndRead(t, fake("1", "", "whole", nil)))
	require.NoDirExists(t, scratch)
}

func TestFetchWaitsForAnotherFetch(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		tool := fake("1", "", "whole", nil)
		other, err := Lock(tool.name)
		require.NoError(t, err)

		interrupted, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, tool.Fetch(interrupted), context.DeadlineExceeded)

		time.AfterFunc(time.Minute, func() { _ = other.Close() })
		require.Equal(t, "whole", fetchAndRead(t, tool))
	})
}

// A lone kubectl usually does not match the version of the server.
func TestToolIsInstalledOnlyIfComplete(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	path := t.TempDir()
	t.Setenv("PATH", path)

	tool := Kubernetes()
	for _, name := range tool.programs {
		require.False(t, tool.Installed())
		require.ErrorContains(t, tool.Fetch(t.Context()), "install micromamba")
		require.NoError(t, os.WriteFile(filepath.Join(path, name), nil, 0o755))
	}

	require.True(t, tool.Installed())
	require.NoError(t, tool.Fetch(t.Context()))
}

func TestManualListsTheReleases(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/stability.md")
	require.NoError(t, err)

	var listed strings.Builder
	for _, row := range regexp.MustCompile(`(?m)^\| (\d+\.\d+) \| (\w+) \|`).FindAllStringSubmatch(string(page), -1) {
		listed.WriteString(row[1] + " " + row[2] + "\n")
	}
	require.Equal(t, releases, listed.String())
}
