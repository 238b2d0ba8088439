// Package problems defines the kinds of problems that the daemon and its features add to the node's list.
// A feature reports them with node.Hooks.Problems.
package problems

import "github.com/overweave/overweave/fastdp/node/problem"

// Outdated and the other variables are the daemon's kinds. Add each new kind to [Kinds].
var (
	Outdated = problem.Kind{
		Code:    "daemon-outdated",
		Meaning: "The program was upgraded or replaced, but the old version is still running",
		Remedy:  "restart the daemon (systemctl restart weaver, or weave daemon restart)",
	}
)

// Kinds returns the kinds of the node, followed by the kinds of the daemon.
func Kinds() []problem.Kind {
	return append(problem.Kinds(),
		Outdated,
	)
}
