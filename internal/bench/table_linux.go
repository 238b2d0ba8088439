package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/bench/stats"
)

// A mode is one contender of a comparison, and one row of its table.
type mode struct {
	name, about string
	reference   string                             // the mode with which it is compared, if any
	bars        map[string]float64                 // the targets for the ratios, by figure
	program     string                             // the weaver command; empty runs the daemon that this program contains
	underlayMTU int                                // of the link between the hosts; 0 means 1500
	ipv6        bool                               // the hosts have IPv6 addresses instead of IPv4 addresses
	setup       func(context.Context, *pair) error // joins the containers, in a comparison of pairs
}

func (m mode) String() string { return m.name }

// A figure is one thing that is measured, and one column of the table.
type figure struct {
	name, unit, about string
	smaller           bool // smaller values are better
	measure           func(ctx context.Context, p *pair, window time.Duration) (float64, error)
}

func (f figure) String() string { return f.name }

// errNoFigure means that a figure does not apply to a mode.
var errNoFigure = errors.New("there is no such figure")

// A table is the result of a comparison. The modes take turns within each round, and ratios are
// computed round by round, so that changes of the machine's speed cancel out.
type table struct {
	CPUs    int           `json:"cpus"`
	Kernel  string        `json:"kernel"`
	Go      string        `json:"go"`
	Rounds  int           `json:"rounds"`
	Seconds float64       `json:"seconds"`
	Modes   []*modeResult `json:"modes"`
	LeftOut []string      `json:"left_out,omitempty"` // why modes cannot run on this machine

	figures []figure
}

type modeResult struct {
	Mode      string          `json:"mode"`
	About     string          `json:"about"`
	MTU       int             `json:"mtu,omitempty"` // of the containers
	Reference string          `json:"reference,omitempty"`
	Figures   []*figureResult `json:"figures"`

	mode mode
}

type figureResult struct {
	Name   string    `json:"figure"`
	Unit   string    `json:"unit"`
	Median float64   `json:"median"`
	Ratio  float64   `json:"ratio,omitempty"`  // the median of the ratios to the reference
	Bar    float64   `json:"bar,omitempty"`    // the target for Ratio
	Rounds []float64 `json:"rounds"`           // in the order of measurement; 0 marks a failure
	Failed []string  `json:"failed,omitempty"` // the causes of the failures
}

func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // otherwise the kernel has no name
	return unix.ByteSliceToString(u.Release[:])
}

func (o *options) newTable(figures []figure, modes ...mode) *table {
	t := &table{
		CPUs: runtime.NumCPU(), Kernel: kernelRelease(), Go: runtime.Version(),
		Rounds: o.rounds, Seconds: o.seconds, figures: figures,
	}
	for _, m := range modes {
		t.addMode(m, 0)
	}
	return t
}

func (t *table) addMode(m mode, mtu int) {
	r := &modeResult{Mode: m.name, About: m.about, MTU: mtu, Reference: m.reference, mode: m}
	for _, f := range t.figures {
		r.Figures = append(r.Figures, &figureResult{Name: f.name, Unit: f.unit, Bar: m.bars[f.name]})
	}
	t.Modes = append(t.Modes, r)
}

// addTool adds a mode that is named after a program of another project, or notes that the program is missing.
func (t *table) addTool(m mode) {
	if _, err := exec.LookPath(m.name); err != nil {
		t.LeftOut = append(t.LeftOut, err.Error())
	} else {
		t.addMode(m, 0)
	}
}

// fill runs the rounds. take returns all figures of one mode.
func (t *table) fill(ctx context.Context, take func(mode int) ([]float64, error)) error {
	for round := range t.Rounds {
		for i := range t.Modes {
			i = (i + round) % len(t.Modes)
			values, err := take(i)
			if err = errors.Join(err, context.Cause(ctx)); err != nil {
				return fmt.Errorf("%s: %w", t.Modes[i].Mode, err)
			}
			t.Modes[i].add(values)
		}
	}
	t.summarize()
	return nil
}

// extend appends the figures of a table with the same modes.
func (t *table) extend(other *table) {
	t.figures = slices.Concat(t.figures, other.figures)
	for i, m := range t.Modes {
		m.Figures = append(m.Figures, other.Modes[i].Figures...)
	}
}

// add records one round of all figures.
func (m *modeResult) add(values []float64) {
	for f, value := range values {
		m.Figures[f].add(value, nil)
	}
}

func (f *figureResult) add(value float64, err error) {
	if err == nil {
		f.Rounds = append(f.Rounds, value)
	} else if !errors.Is(err, errNoFigure) {
		f.Rounds, f.Failed = append(f.Rounds, 0), append(f.Failed, err.Error())
	}
}

// summarize computes the medians and the ratios.
func (t *table) summarize() {
	for _, m := range t.Modes {
		ref := slices.IndexFunc(t.Modes, func(r *modeResult) bool { return r.Mode == m.Reference })
		for i, f := range m.Figures {
			succeeded := slices.DeleteFunc(slices.Clone(f.Rounds), func(v float64) bool { return v == 0 })
			f.Median = stats.Median(succeeded)
			if ref >= 0 {
				f.Ratio = stats.Median(f.ratios(t.Modes[ref].Figures[i]))
			}
		}
	}
}

// ratios returns the ratio to a reference for each round in which both figures were measured.
func (f *figureResult) ratios(reference *figureResult) (list []float64) {
	for round := range min(len(f.Rounds), len(reference.Rounds)) {
		if f.Rounds[round] > 0 && reference.Rounds[round] > 0 {
			list = append(list, f.Rounds[round]/reference.Rounds[round])
		}
	}
	return list
}

func (t *table) print(out io.Writer) error {
	header := []string{"mode"}
	for _, f := range t.figures {
		header = append(header, f.name+", "+f.unit, "ratio")
	}
	var rows [][]string
	for _, m := range t.Modes {
		row := []string{m.Mode}
		for i, f := range m.Figures {
			row = append(row, f.medianCell(), f.ratioCell(t.figures[i].smaller))
		}
		rows = append(rows, row)
	}
	if err := stats.PrintTable(out, header, rows); err != nil {
		return err
	}
	fmt.Fprintf(out, "\n%s\n", t.conditions())
	for _, f := range t.figures {
		fmt.Fprintf(out, "* %s: %s\n", f.name, f.about)
	}
	for _, m := range t.Modes {
		m.describe(out)
	}
	for _, why := range t.LeftOut {
		fmt.Fprintln(out, "*", why)
	}
	return nil
}

func (t *table) conditions() string {
	return fmt.Sprintf("Medians of %d rounds of %g s, %d CPUs, Linux %s, %s.", t.Rounds, t.Seconds, t.CPUs, t.Kernel, t.Go)
}

func (m *modeResult) describe(out io.Writer) {
	fmt.Fprintf(out, "* %s: %s", m.Mode, m.About)
	if m.MTU > 0 {
		fmt.Fprintf(out, ", MTU %d", m.MTU)
	}
	if m.Reference != "" {
		fmt.Fprintf(out, "; compared with %s", m.Reference)
	}
	fmt.Fprintln(out)
	for _, f := range m.Figures {
		for _, why := range f.Failed {
			fmt.Fprintf(out, "  %s failed: %s\n", f.Name, why)
		}
	}
}

// medianCell formats the median. A star marks a figure that failed in some rounds.
func (f *figureResult) medianCell() string {
	cell := fmt.Sprintf("%.3g", f.Median)
	if f.Median == 0 {
		cell = "-"
	} else if f.Median >= 100 {
		cell = fmt.Sprintf("%.0f", f.Median)
	}
	if len(f.Failed) > 0 {
		cell += "*"
	}
	return cell
}

func (f *figureResult) ratioCell(smaller bool) string {
	switch {
	case f.Ratio == 0:
		return "-"
	case f.Bar > 0 && (smaller && f.Ratio > f.Bar || !smaller && f.Ratio < f.Bar):
		return fmt.Sprintf("%.2f, misses %.2f", f.Ratio, f.Bar)
	}
	return fmt.Sprintf("%.2f", f.Ratio)
}
