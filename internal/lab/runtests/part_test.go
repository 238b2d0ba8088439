package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPartsCoverEachTestOnce(t *testing.T) {
	all, err := part{0, 1}.tests(t.Context(), []string{"."})
	require.NoError(t, err)
	require.Contains(t, all, test{modulePrefix + "internal/lab/runtests", t.Name()})

	var joined []test
	for index := range uint32(3) {
		tests, err := part{index, 3}.tests(t.Context(), []string{"."})
		require.NoError(t, err)
		require.Less(t, len(tests), len(all))
		joined = append(joined, tests...)
	}
	require.ElementsMatch(t, all, joined)
}

func TestParsePart(t *testing.T) {
	p, err := parsePart("43/20")
	require.NoError(t, err)
	require.Equal(t, part{3, 20}, p)

	for _, text := range []string{"3", "/20", "3/0", "-1/20", "a/20", "3/20x"} {
		_, err := parsePart(text)
		require.ErrorContains(t, err, "invalid part", text)
	}
}
