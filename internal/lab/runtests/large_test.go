package main

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestSplitByImports(t *testing.T) {
	files := fstest.MapFS{}
	for name, text := range map[string]string{
		"go.mod":           "module m\nrequire k8s.io/api v0.0.0\nreplace k8s.io/api => ./api",
		"api/go.mod":       "module k8s.io/api",
		"api/a.go":         "package api",
		"broken/a.go":      "not Go",
		"direct/a.go":      `package a; import _ "k8s.io/api"`,
		"direct/a_test.go": "package a",
		"slow/a.go":        `package a; import _ "m/tested"`,
		"slow/a_test.go":   "package a",
		"tested/a.go":      "package a",
		"tested/a_test.go": `package a_test; import _ "m/direct"`,
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "off")
	t.Setenv("GOPROXY", "off")
	require.NoError(t, os.CopyFS(".", files))

	small, large, err := splitByImports(t.Context(), []string{"./slow", "./..."})
	require.NoError(t, err)
	require.Equal(t, []string{"m/slow", "m/broken"}, small)
	require.Equal(t, []string{"m/direct", "m/tested"}, large)
}
