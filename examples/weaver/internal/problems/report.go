package problems

import (
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Of returns the problems and the warnings in a report, without repetitions. The texts are not escaped.
func Of(r api.Report) (list []problem.Problem) {
	seen := map[string]bool{}
	for _, p := range r.Problems {
		if !seen[p.Text] {
			list = append(list, p)
		}
		seen[p.Text] = true
	}
	return list
}

// Conflicts returns the problems that have two owners, in the form of [api.Report.Conflicts]. It never returns nil.
func Conflicts(list []problem.Problem) []api.Conflict {
	conflicts := []api.Conflict{}
	for _, p := range list {
		if p.Owners != [2]string{} {
			conflicts = append(conflicts, api.Conflict{Kind: p.Code.ConflictKind(), Subject: p.Subject, Owners: p.Owners, Remedy: p.Remedy})
		}
	}
	return conflicts
}

// FirewallSubject returns the subject of a problem with the firewall, or "" for any other problem.
func FirewallSubject(p problem.Problem) traffic.Subject {
	if p.Code != problem.FirewallBlocks && p.Code != problem.FirewallMayBlock {
		return ""
	}
	return traffic.Subject(p.Subject)
}

// Texts returns the text of each problem.
func Texts(list []problem.Problem) (texts []string) {
	for _, p := range list {
		texts = append(texts, p.Text)
	}
	return texts
}

// maxPerCode limits how many problems with one code a summary shows. When two address rings merge, every
// container of a host can have a conflict at once.
const maxPerCode = 32

// Abridge returns the first problems of each code. Where it omits problems, it adds a line that says so.
func Abridge(all []problem.Problem) (list []problem.Problem) {
	counts := map[problem.Code]int{}
	for _, p := range all {
		if counts[p.Code]++; counts[p.Code] <= maxPerCode {
			list = append(list, p)
		} else if counts[p.Code] == maxPerCode+1 {
			list = append(list, problem.Problem{
				Code: p.Code, Warning: p.Warning, Text: "there are more problems with the code " + string(p.Code),
				Remedy: "'weaver status problems' lists them all",
			})
		}
	}
	return list
}
