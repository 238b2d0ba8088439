package labtest

import (
	"os"
	"strconv"
	"testing"
)

// Seeds returns the seeds of a random test: small of them in the quick tier, and full in the heavy tier.
// They are the same in every run, so that a change fails only for its own faults.
//
// The environment variable OVERWEAVE_SEEDS overrides their number, and OVERWEAVE_FIRST_SEED the first
// seed, which is 0 otherwise. Together they replay one seed, or try seeds that have never run.
func Seeds(t testing.TB, small, full int) []uint64 {
	t.Helper()

	count, isSet := numberFromEnv(t, "OVERWEAVE_SEEDS")
	if !isSet {
		count = uint64(small)
		if small != full && Full(t) {
			count = uint64(full)
		}
	}
	first, _ := numberFromEnv(t, "OVERWEAVE_FIRST_SEED")

	seeds := make([]uint64, count)
	for i := range seeds {
		seeds[i] = first + uint64(i)
	}
	return seeds
}

func numberFromEnv(t testing.TB, variable string) (n uint64, isSet bool) {
	t.Helper()

	text := os.Getenv(variable)
	if text == "" {
		return 0, false
	}

	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("invalid %s: %v", variable, err)
	}
	return n, true
}
