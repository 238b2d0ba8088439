package labtest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSubtestPattern(t *testing.T) {
	for run, want := range map[string]string{
		"":                  "",
		"TestA/b":           "",
		"TestA/b/c/d":       "/c/d",
		"TestA//c":          "/c",
		"TestA/(b|x)/(c|d)": "/(c|d)",
		`TestA/[^/]\(?/c`:   "/c",
		"TestX/y/z|TestA":   "",
	} {
		require.Equal(t, want, subtestPattern(run, "TestA/b"), run)
	}
}
