package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
)

var descProblems = describe("weaver_problems", "Number of problems, by code and by severity: error or warning. All values are 0 on a healthy host.", "code", "severity")

// Problems returns one line for everything that is broken or differs from the configuration. The
// list is empty on a healthy host. [api.Report.Problems] also has the codes, the remedies and the warnings.
func Problems(r api.Report) (list []string) {
	for _, p := range problems.Abridge(problems.Of(r)) {
		switch {
		case p.Warning:
		case p.Owners != [2]string{}: // the remedy of a conflict says which owner has to give way
			list = append(list, OneLine(p.String()))
		default:
			list = append(list, OneLine(p.Text))
		}
	}
	return list
}

func severity(warning bool) string {
	if warning {
		return "warning"
	}
	return "error"
}

// problemsText lists all problems and warnings with their codes and remedies.
func problemsText(r api.Report) string {
	var b strings.Builder
	for _, p := range problems.Of(r) {
		fmt.Fprintf(&b, "%-7s %s: %s\n%7s %s\n", severity(p.Warning), OneLine(string(p.Code)), OneLine(p.Text), "->", OneLine(p.Remedy))
	}
	return b.String()
}

// otherProblems returns lines for the problems that a summary does not mention yet.
func otherProblems(r api.Report, summary string) (text string) {
	for _, p := range problems.Abridge(problems.Of(r)) {
		switch {
		case strings.Contains(summary, OneLine(p.Text)):
		case p.Warning:
			text += field("Warning", p.String())
		default:
			text += trouble(p.String())
		}
	}
	return text
}

func collectProblems(out chan<- prometheus.Metric, r api.Report) {
	type series struct{ code, severity string }
	counts := map[series]int{}
	for _, k := range problems.Kinds() {
		counts[series{string(k.Code), severity(k.Warning)}] = 0
	}
	for _, p := range problems.Of(r) {
		counts[series{strings.ToValidUTF8(string(p.Code), "?"), severity(p.Warning)}]++
	}
	for s, n := range counts {
		gauge(out, descProblems, float64(n), s.code, s.severity)
	}
}

// hasProblem reports whether a report lists a problem with the given code.
func hasProblem(r api.Report, code problem.Code) bool {
	return slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Code == code })
}

// missingNames returns the attachments whose interface is missing, with pods as "namespace/name".
func missingNames(r api.Report) []string {
	names := slices.Clone(r.Bridge.Missing)
	for _, att := range r.Attachments {
		if i := slices.Index(names, att.ID); i >= 0 && att.Pod != nil {
			names[i] = att.Pod.String()
		}
	}
	return names
}
