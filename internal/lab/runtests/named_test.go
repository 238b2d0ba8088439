package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const resultsWithGuest = `--- PASS: TestUpgrade (1.00s)
--- SKIP: TestBrowser (0.00s)
--- SKIP: TestMove (0.00s)
--- PASS: TestMoveBack (1.00s)
--- SKIP: TestEngines/debian (0.00s)
--- PASS: TestEngines (0.00s)
--- PASS: TestPaths/sleeve2 (1.00s)
    kernel.go:73: in a guest kernel:
            --- PASS: TestPaths/ovs/two_guests (1.00s)
            --- SKIP: TestPaths/ovs/gate (0.00s)
--- PASS: TestPaths/ovs (1.00s)
--- PASS: TestPaths (2.00s)
`

func TestUnmatched(t *testing.T) {
	results := outcomes{}
	for line := range strings.Lines(resultsWithGuest) {
		results.observe(line)
	}

	for pattern, want := range map[string][]string{
		"^TestPaths$/^(sleeve2|ovs)$":     nil,
		"^TestPaths$/^(sleeve2|ovs-esp)$": {"^ovs-esp$"},
		"^Test(Paths|Upgrade|Reboot)$":    {"^TestReboot$"},
		"^TestReboot$/^debian$":           {"^TestReboot$", "^debian$"},
		"Paths/ovs/(two guests|gate)":     {"gate"},
		"Paths/ovs|Upgrade":               nil,
		"Paths|Browser":                   {"Browser"},
		"TestMove":                        {"TestMove"},
		"TestMo":                          nil,
		"TestEngines":                     {"TestEngines"},
	} {
		require.Equal(t, want, results.unmatched(pattern), pattern)
	}
}

func TestCutFlag(t *testing.T) {
	for _, spelling := range []string{"-run=X", "-run X", "--run X", "-test.run=X", "-run=Y -run=X"} {
		value, rest := cutFlag(strings.Fields("-count=1 "+spelling+" run ./mesh"), "run")
		require.Equal(t, "X", value, spelling)
		require.Equal(t, []string{"-count=1", "run", "./mesh"}, rest, spelling)
	}
}
