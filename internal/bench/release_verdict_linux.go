package main

import (
	"fmt"
	"io"

	"github.com/overweave/overweave/internal/bench/stats"
)

// A change says how a figure of the checkout compares with the release.
type change string

const (
	withinNoise change = "within noise"
	better      change = "better"
	worse       change = "WORSE"
	undecided   change = "too few rounds"
)

// A verdict compares one figure of the checkout with the release.
type verdict struct {
	Group    string        `json:"group"`
	Base     *figureResult `json:"base"`
	Checkout *figureResult `json:"checkout"`
	// Low and High bound the median ratio with a confidence of 95 %.
	Low    float64 `json:"low"`
	High   float64 `json:"high"`
	Change change  `json:"change"`
}

// judge calls a figure changed if its ratio differs from 1 by more than the group's noise, and by more than chance explains.
func (g headline) judge(f figure, base, checkout *figureResult) verdict {
	v := verdict{Group: g.name, Base: base, Checkout: checkout, Change: undecided}

	var enough bool
	v.Low, v.High, enough = stats.MedianInterval(checkout.ratios(base))
	if g.name == instructionsGroup {
		// Chance hardly affects a count, so its only round decides.
		v.Low = checkout.Ratio
		v.High = checkout.Ratio
	} else if !enough {
		return v
	}

	rose := v.Low > 1 && checkout.Ratio > 1+g.noise
	fell := v.High < 1 && checkout.Ratio < 1-g.noise
	switch {
	case !rose && !fell:
		v.Change = withinNoise
	case rose == f.smaller:
		v.Change = worse
	default:
		v.Change = better
	}
	return v
}

// verdicts is the result of a comparison with a release.
type verdicts struct {
	Base       string    `json:"base"`
	Conditions string    `json:"conditions"`
	Figures    []verdict `json:"figures"`
	Failed     []string  `json:"failed,omitempty"` // the causes of missing groups and rounds

	groups []headline
}

// add judges the figures of a table whose modes are the release and the checkout.
func (r *verdicts) add(g headline, t *table) {
	r.groups = append(r.groups, g)
	for i, f := range t.figures {
		r.Figures = append(r.Figures, g.judge(f, t.Modes[0].Figures[i], t.Modes[1].Figures[i]))

		for _, m := range t.Modes {
			for _, why := range m.Figures[i].Failed {
				r.Failed = append(r.Failed, fmt.Sprintf("%s, %s, %s: %s", g.name, f.name, m.Mode, why))
			}
		}
	}
}

// check returns an error if a figure has become worse, or a measurement has failed.
func (r *verdicts) check() error {
	count := 0
	for _, v := range r.Figures {
		if v.Change == worse {
			count++
		}
	}

	if count == 0 && len(r.Failed) == 0 {
		return nil
	}
	return fmt.Errorf("figures that are worse than in %s: %d; failed measurements: %d", r.Base, count, len(r.Failed))
}

func (r *verdicts) print(out io.Writer) error {
	var rows [][]string
	for _, v := range r.Figures {
		name := fmt.Sprintf("%s: %s, %s", v.Group, v.Base.Name, v.Base.Unit)
		interval := "-"
		if v.Change != undecided && v.Group != instructionsGroup {
			interval = fmt.Sprintf("%.2f to %.2f", v.Low, v.High)
		}
		rows = append(rows, []string{
			name, v.Base.medianCell(), v.Checkout.medianCell(), v.Checkout.ratioCell(false), interval, string(v.Change),
		})
	}
	if err := stats.PrintTable(out, []string{"figure", r.Base, checkout, "ratio", "95 % interval", "verdict"}, rows); err != nil {
		return err
	}

	fmt.Fprintf(out, "\n%s\n", r.Conditions)
	for _, g := range r.groups {
		fmt.Fprintf(out, "* %s: %s\n", g.name, g.about)
	}
	for _, why := range r.Failed {
		fmt.Fprintln(out, "* failed:", why)
	}
	return nil
}
