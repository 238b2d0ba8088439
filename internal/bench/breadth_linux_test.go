package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// breadthRows returns the rows of all subjects.
func breadthRows() (rows []row) {
	for _, newSubject := range new(breadthOptions).subjects() {
		for _, c := range newSubject(breadthInput{}).cycles() {
			for _, s := range c.steps {
				if s.Name != "" {
					rows = append(rows, s.row)
				}
			}
		}
	}
	return rows
}

// TestBreadthCoversEveryCommand takes the commands from the reference, which a test of the command line
// keeps complete.
func TestBreadthCoversEveryCommand(t *testing.T) {
	reference, err := os.ReadFile("../../docs/reference/flags.md")
	require.NoError(t, err)

	var commands []string
	for _, match := range regexp.MustCompile(`(?m)^### weaver ([a-z -]+)`).FindAllSubmatch(reference, -1) {
		commands = append(commands, string(match[1]))
	}
	require.Contains(t, commands, "network create")

	rows := breadthRows()
	hasRow := func(name string) bool {
		return slices.ContainsFunc(rows, func(r row) bool { return r.Name == name || strings.HasPrefix(r.Name, name+",") })
	}
	for _, command := range commands {
		excused := unmeasuredCommands[command] != ""
		assert.NotEqual(t, excused, hasRow("weaver "+command), "weaver %s needs either a row or a reason in unmeasuredCommands", command)
	}
	for command := range unmeasuredCommands {
		assert.Contains(t, commands, command, "unmeasuredCommands has an obsolete command")
	}
	for _, verb := range strings.Fields("ADD CHECK DEL GC STATUS VERSION") {
		assert.True(t, hasRow("CNI "+verb), verb)
	}
}

func TestBreadthRowNames(t *testing.T) {
	kinds := map[string]rowKind{}
	for _, r := range breadthRows() {
		assert.NotContains(t, kinds, r.Name)
		kinds[r.Name] = r.Kind
	}
	for _, r := range breadthRows() {
		if r.Peer != "" {
			assert.Equal(t, peerRow, kinds[r.Peer], r.Name)
		}
	}
}

func TestBreadthFlags(t *testing.T) {
	for args, want := range map[string]string{
		"--only (":                    "--only: error parsing regexp",
		"--only nothing":              "no row matches",
		"--scale NaN":                 "invalid --scale",
		"--scale 4":                   "invalid --scale",
		"--rounds 0":                  "must be positive",
		"--weaver " + t.Name() + "/x": "no such file",
	} {
		_, err := parseBreadth(strings.Fields(args))
		assert.ErrorContains(t, err, want, args)
	}
}

func TestBreadthInputFollowsSeed(t *testing.T) {
	names := breadthInput{Seed: 1, Factor: 0.01}.names()
	require.Len(t, names, 30)
	require.Equal(t, names, breadthInput{Seed: 1, Factor: 0.01}.names())
	require.NotEqual(t, names, breadthInput{Seed: 2, Factor: 0.01}.names())
}

func TestBreadthReport(t *testing.T) {
	const ms = 0.001
	result := func(r row, usual, large cpuCost) *breadthResult {
		outlier := [2]cpuCost{{1, 1}, {100, 100}}
		return &breadthResult{row: r, Rounds: [][2]cpuCost{{usual, large}, outlier, {usual, large}}}
	}
	report := breadthReport{Rows: []*breadthResult{
		result(item("noise").beside("other"), cpuCost{20 * ms, 0.01 * ms}, cpuCost{20 * ms, 0.4 * ms}),
		result(peerOp("other"), cpuCost{Total: 3 * ms}, cpuCost{Total: 4 * ms}),
		result(item("client grows"), cpuCost{20 * ms, ms}, cpuCost{60 * ms, ms}),
		result(item("daemon grows"), cpuCost{20 * ms, ms}, cpuCost{24 * ms, 5 * ms}),
		result(listing("listing"), cpuCost{0.01 * ms, 0.01 * ms}, cpuCost{0.1 * ms, 0.1 * ms}),
	}}
	report.finish()

	var rows []string
	for _, r := range report.Rows {
		rows = append(rows, strings.Join(r.cells(), "|"))
	}
	require.Equal(t, []string{
		"listing|listing|10 µs|100 µs|||10.0|",
		"daemon grows|item|20 ms|24 ms|1.0 ms|5.0 ms|OVER 5.0|",
		"client grows|item|20 ms|60 ms|1.0 ms|1.0 ms|OVER 3.0|",
		"noise|item|20 ms|20 ms|10 µs|400 µs|1.0|other: 3.0 ms, 4.0 ms",
	}, rows)
}

// A lateSubject uses 1 % of a core when it is idle. Its operation costs 4 ms at once, and 20 ms after a delay.
type lateSubject struct {
	subject
	started time.Time
	changed time.Time
}

func (s *lateSubject) open(context.Context) error { return nil }

func (s *lateSubject) cpu() time.Duration {
	used := time.Since(s.started) / 100
	if s.changed.IsZero() {
		return used
	}
	if time.Since(s.changed) > quietWindow/2 {
		used += 20 * time.Millisecond
	}
	return used + 4*time.Millisecond
}

func TestBreadthCountsLateWorkButNoBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &lateSubject{started: time.Now()}
		m := &meter{subject: s, turn: new(sync.Mutex)}
		require.NoError(t, m.prepare(t.Context()))

		cost, err := m.measure(t.Context(), step{item("change"), func(context.Context) (effort, error) {
			s.changed = time.Now()
			return effort{ops: 2, client: 10 * time.Millisecond}, nil
		}}, quietWindow, 0)
		require.NoError(t, err)
		require.InDelta(t, 0.012, cost.Process, 1e-6)
		require.InDelta(t, 0.017, cost.Total, 1e-6)
	})
}

func TestBreadthReportsFailedPreparation(t *testing.T) {
	c := changes(step{do: func(context.Context) (effort, error) { return effort{}, errors.New("broken") }}, step{row: item("late")})
	m := &meter{subject: new(lateSubject), turn: new(sync.Mutex)}
	o := breadthOptions{rounds: 1}

	report := breadthReport{Rows: o.measureCycle(t.Context(), [2]*meter{m, m}, [2]cycle{c, c})}
	require.EqualError(t, report.failures(), "preparation of late: broken")
}

// TestBreadthBench runs a few rows of each subject once, at sizes that are much too small to mean anything.
func TestBreadthBench(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)

	const only = `^weaver (ps|attach|export)$|CNI ADD|DNS query|watched|adds a backend|Ping|Flush|Lookup|Resolve|Node.Attach`
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), []string{"breadth", "--scale", "0.02", "--rounds", "1", "--idle", "200ms", "--only", only, "--json"}, &out))

	var report breadthReport
	require.NoError(t, json.Unmarshal(out.Bytes(), &report), out.String())
	var want, got []string
	for _, r := range breadthRows() {
		if r.Kind != peerRow && regexp.MustCompile(only).MatchString(r.Name) {
			want = append(want, r.Name)
		}
	}
	for _, r := range report.Rows {
		got = append(got, r.Name)
		assert.Len(t, r.Rounds, 1, r.Name)
	}
	require.ElementsMatch(t, want, got)
}
