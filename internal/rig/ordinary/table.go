package ordinary

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// Report prints a table of the results that the cases of some stories have saved in a directory. It
// returns an error if a case has failed, or if one of the stories has no result.
func Report(w io.Writer, dir string, wanted []Story) error {
	results, err := load(dir)
	if err != nil {
		return err
	}

	t := &table{columns: tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)}
	t.addRow("story and cases", Figure.String, "result")
	for _, story := range wanted {
		t.addStory(story, results[story])
	}
	if err := t.columns.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(w, "\n-    not measured\n!    over budget")
	for i, cause := range t.causes {
		fmt.Fprintf(w, "%-4s known failure: %s\n", footnote(i), cause)
	}
	return errors.Join(t.failures...)
}

// A table is a report in the making.
type table struct {
	columns  *tabwriter.Writer
	causes   []string // of the known failures, in the order of their footnotes
	failures []error
}

func footnote(index int) string { return fmt.Sprintf("[%d]", index+1) }

func (t *table) addRow(label string, cell func(Figure) string, verdict string) {
	cells := []string{label}
	for f := range numFigures {
		cells = append(cells, cell(f))
	}
	fmt.Fprintln(t.columns, strings.Join(append(cells, verdict), "\t"))
}

// addStory adds a row with the story's budgets, and a row for each case.
func (t *table) addStory(story Story, results []*result) {
	budget := func(f Figure) string { return "max " + f.format(story.budget(f)) }
	if len(results) == 0 {
		t.addRow(story.String(), budget, "NOT REPORTED")
		t.failures = append(t.failures, fmt.Errorf("story %q: no case has reported", story))
		return
	}
	t.addRow(story.String(), budget, "")

	slices.SortFunc(results, func(a, b *result) int { return strings.Compare(a.Case, b.Case) })
	for _, r := range results {
		t.addRow("  "+r.Case, func(f Figure) string { return t.cell(r, f) }, r.verdict())
		if r.Failed {
			t.failures = append(t.failures, fmt.Errorf("story %q: case %q has failed", story, r.Case))
		}
	}
}

// cell formats a figure, and adds a footnote for its known failure.
func (t *table) cell(r *result, f Figure) string {
	m := r.Figures[f]
	if !m.Measured {
		return "-"
	}

	text := f.format(m.Value)
	if r.exceeds(f) {
		text += " !"
	}
	if m.KnownCause == "" {
		return text
	}

	if !slices.Contains(t.causes, m.KnownCause) {
		t.causes = append(t.causes, m.KnownCause)
	}
	return text + " " + footnote(slices.Index(t.causes, m.KnownCause))
}

func (r *result) verdict() string {
	if r.Failed {
		return "FAILED"
	}
	for _, m := range r.Figures {
		if m.KnownCause != "" {
			return "known failure"
		}
	}
	return "ok"
}
