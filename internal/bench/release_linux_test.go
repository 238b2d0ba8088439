package main

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// verdictsFor compares a checkout whose rounds have the given ratios, on a machine that gets faster.
func verdictsFor(f figure, ratios ...float64) *verdicts {
	t := newOptions("test", len(ratios), 1).newTable([]figure{f}, mode{name: "0.9"}, mode{name: checkout, reference: "0.9"})
	for round, ratio := range ratios {
		speed := float64(10 + 10*round)
		t.Modes[0].add([]float64{speed})
		if ratio == 0 {
			t.Modes[1].Figures[0].add(0, errors.New("no answer"))
		} else {
			t.Modes[1].add([]float64{speed * ratio})
		}
	}
	t.summarize()

	result := &verdicts{Base: "0.9"}
	result.add(headline{name: "group", noise: processNoise}, t)
	return result
}

func TestVerdicts(t *testing.T) {
	lower := []float64{0.7, 0.8, 0.75, 0.72, 0.9, 0.7, 0.8, 0.75, 1.4}
	higher := []float64{1.3, 1.2, 1.25, 1.3, 1.1, 1.3}

	for name, c := range map[string]struct {
		figure figure
		ratios []float64
		want   change
	}{
		"a lower rate, with one outlier": {streamFigure, lower, worse},
		"a higher rate":                  {streamFigure, higher, better},
		"a shorter delay":                {pingFigure, lower, better},
		"a longer delay":                 {pingFigure, higher, worse},
		"large but unsteady":             {streamFigure, []float64{0.7, 1.1, 0.8, 0.7, 1.2, 0.8, 0.9, 0.6, 0.8}, withinNoise},
		"steady but small":               {streamFigure, []float64{0.97, 0.98, 0.96, 0.97, 0.98, 0.97}, withinNoise},
		"five rounds":                    {streamFigure, lower[:5], undecided},
	} {
		result := verdictsFor(c.figure, c.ratios...)
		require.Equal(t, c.want, result.Figures[0].Change, name)
		require.Equal(t, c.want == worse, result.check() != nil, name)
	}

	var text strings.Builder
	require.NoError(t, verdictsFor(streamFigure, lower...).print(&text))
	require.Regexp(t, `group: stream, Gbit/s .* 0\.75 \| +0\.70 to 0\.90 \| +WORSE`, text.String())
}

func TestOneRoundOfInstructionsDecides(t *testing.T) {
	groups, err := choose("group", instructionsGroup, headlines())
	require.NoError(t, err)

	for count, want := range map[float64]change{94: better, 96: withinNoise, 104: withinNoise, 106: worse} {
		counts := newOptions("test", 1, 1).newTable(countedFigures()[:1], mode{name: "0.9"}, mode{name: checkout, reference: "0.9"})
		counts.Modes[0].add([]float64{100})
		counts.Modes[1].add([]float64{count})
		counts.summarize()

		var result verdicts
		result.add(groups[0], counts)
		require.Equal(t, want, result.Figures[0].Change, count)
		require.Equal(t, want == worse, result.check() != nil, count)
	}
}

func TestFailedRoundFailsTheComparison(t *testing.T) {
	result := verdictsFor(streamFigure, 1, 1, 1, 0, 1, 1, 1)
	require.Equal(t, withinNoise, result.Figures[0].Change)
	require.Equal(t, []string{"group, stream, checkout: no answer"}, result.Failed)
	require.Error(t, result.check())
}

// TestHeadlinesRunOnARelease checks that the weaver command of a release accepts the flags and the
// requests of each group. The rounds are much too short to mean anything.
func TestHeadlinesRunOnARelease(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)
	requireFaultTools(t)
	program := labtest.RequirePath(t, toolbox.Weaver(), "bin", "weaver-"+toolbox.LastRelease())
	versions := []mode{{name: "a", program: program}, {name: "b", program: program, reference: "a"}}

	groups, err := choose("group", "sleeve,kernel,rules,policy,dns,failover", headlines())
	require.NoError(t, err)
	o := newOptions("release", 1, 0.1)
	require.NoError(t, o.parse(nil))

	result := o.compareVersions(t.Context(), versions, groups)
	require.Empty(t, result.Failed)
	for _, v := range result.Figures {
		require.Positive(t, v.Checkout.Ratio, "%s: %s", v.Group, v.Checkout.Name)
	}
}

func TestReleaseRefusesWhatItDoesNotKnow(t *testing.T) {
	labtest.Require(t)
	for args, want := range map[string]string{
		"--only nothing":  "unknown group",
		"--base 0.0":      "extract 0.0",
		"--base --output": "invalid revision",
	} {
		require.ErrorContains(t, runRelease(t.Context(), strings.Fields(args), &bytes.Buffer{}), want)
	}
}
