package problems

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/pagetest"
	"github.com/overweave/overweave/fastdp/node/problem"
)

const referenceIntro = `# Problems

Each host keeps one list of everything that needs your attention. ~weaver status~ and ~weaver check~ show it, and
~weaver status problems~ prints only the list:

    $ weaver status problems
    error   subnet-full: subnet 10.47.255.0/29 of network shop has no free address
         -> remove workloads, remove the hosts that are gone for good with ~weaver rmpeer~, or use a larger subnet

An *error* makes the host unhealthy, and makes ~weaver check~ fail. A *warning* may be deliberate, or is not known to
affect a container. A problem disappears from the list when its cause does.

Codes are stable, but texts and remedies may change. Use the codes in scripts and alerts:

| Where | What |
| --- | --- |
| ~weaver status --json~ | ~Problems~, a list of objects with ~code~, ~subject~, ~text~, ~remedy~ and ~warning~ |
| [Metrics](metrics.md) | ~weaver_problems{code,severity}~ |
| The SDK | ~node.Status.ProblemDetails~; add your own problems with ~node.Hooks.Problems~ |
`

// TestReference checks that docs/reference/problems.md lists every kind.
func TestReference(t *testing.T) {
	page, kinds, ofNode := strings.ReplaceAll(referenceIntro, "~", "`"), Kinds(), len(problem.Kinds())
	for i, k := range kinds {
		if title := map[int]string{0: "Problems of every node", ofNode: "Problems of the daemon's features"}[i]; title != "" {
			page += "\n## " + title + "\n\n" + pagetest.TableHeader("Code", "Severity", "Meaning", "Remedy")
		}
		require.Regexp(t, `^[a-z0-9]+(-[a-z0-9]+)+$`, k.Code)
		require.NotContains(t, page, "| `"+k.Code+"`", "the code is used twice")
		remedy := Terms.Reword(k.Remedy)
		require.NotRegexp(t, `\b(Config|Settings|Node|Parts|Request|Allocator)\.[A-Z]`, remedy, "add the term to Terms")
		page += pagetest.TableRow("`"+string(k.Code)+"`", map[bool]string{false: "error", true: "warning"}[k.Warning], k.Meaning, strings.ToUpper(remedy[:1])+remedy[1:])
	}
	pagetest.CheckPage(t, "../../../../docs/reference/problems.md", page)
}
