package node

import (
	"slices"

	"github.com/overweave/overweave/fastdp/node/problem"
)

// problems returns the problems of all parts of the node, and the problems that hooks add.
func (n *Node) problems(st *Status) []problem.Problem {
	list := slices.Concat(
		routeProblems(st),
	)
	for _, h := range n.hooks {
		if h.Problems != nil {
			list = append(list, h.Problems()...)
		}
	}
	return list
}

func routeProblems(st *Status) (list []problem.Problem) {
	for _, r := range st.Routes {
		if !r.Via.IsValid() {
			list = append(list, problem.RouteDown.New(r.Prefix.String(), "route %s has no working gateway", r))
		}
	}
	for _, text := range st.RouteConflicts {
		list = append(list, problem.RouteUnused.New("", "%s", text))
	}
	return list
}
