package labtest

import (
	"flag"
	"os"
	"testing"

	"github.com/overweave/overweave/internal/lab"
)

// Heavy declares that a test or subtest belongs to the heavy tier, and skips it in the quick tier.
// Call it first in a test that needs more than about a second of CPU time, or waits for more than
// a few seconds. [RequireTool] and [RequireKernel] call it.
//
// The environment variable OVERWEAVE_TIER selects the tier: "quick" or "all". Without the variable,
// the tier is quick unless the flag -run is set, so that a test runs if you ask for it by name.
func Heavy(t testing.TB) {
	t.Helper()
	if quick(t) {
		t.Skip(lab.HeavyMark)
	}
}

// Full reports whether a test runs in the heavy tier. A test that runs in both tiers uses it to leave
// out its long steps, and steps that need a tool.
func Full(t testing.TB) bool {
	t.Helper()
	if quick(t) {
		t.Log(lab.ReducedMark)
		return false
	}
	return true
}

// Size returns small in the quick tier and full in the heavy tier. Simulations use it to choose
// their number of seeds or peers.
func Size[T any](t testing.TB, small, full T) T {
	t.Helper()
	if Full(t) {
		return full
	}
	return small
}

// Sample returns all cases of a table in the heavy tier, and only the named cases in the quick tier.
func Sample[T any](t testing.TB, cases map[string]T, names ...string) map[string]T {
	t.Helper()

	sample := map[string]T{}
	for _, name := range names {
		c, ok := cases[name]
		if !ok {
			t.Fatalf("the table has no case %q", name)
		}
		sample[name] = c
	}

	return Size(t, sample, cases)
}

// quick reports whether the quick tier is selected.
func quick(t testing.TB) bool {
	t.Helper()
	switch tier := os.Getenv(lab.TierVariable); tier {
	case "quick":
		return true
	case "all":
		return false
	case "":
		return flag.Lookup("test.run").Value.String() == ""
	default:
		t.Fatalf("unknown %s %q (valid: quick, all)", lab.TierVariable, tier)
		return false
	}
}
