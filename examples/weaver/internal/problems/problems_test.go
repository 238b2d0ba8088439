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
~weaver status problems~ prints only the list.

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
	kinds, ofNode := Kinds(), len(problem.Kinds())

	page := strings.ReplaceAll(referenceIntro, "~", "`")
	page += "\n## Problems of every node\n" + describeKinds(kinds[:ofNode])
	page += "\n## Problems of the daemon's features\n" + describeKinds(kinds[ofNode:])

	for _, k := range kinds {
		require.Regexp(t, `^[a-z0-9]+(-[a-z0-9]+)+$`, k.Code)
		require.Equal(t, 1, strings.Count(page, "| `"+string(k.Code)+"`"), "the code %s is used twice", k.Code)
		require.NotRegexp(t, `\b(Config|Settings|Node|Parts|Request|Allocator)\.[A-Z]`, Terms.Reword(k.Remedy), "add the term to Terms")
	}
	pagetest.CheckPage(t, "../../../../docs/reference/problems.md", page)
}

// describeKinds returns a table of the errors, and a table of the warnings.
func describeKinds(kinds []problem.Kind) string {
	errs := pagetest.TableHeader("Error", "Meaning", "Remedy")
	warnings := pagetest.TableHeader("Warning", "Meaning", "Remedy")

	for _, k := range kinds {
		remedy := Terms.Reword(k.Remedy)
		row := pagetest.TableRow("`"+string(k.Code)+"`", k.Meaning, strings.ToUpper(remedy[:1])+remedy[1:])
		if k.Warning {
			warnings += row
		} else {
			errs += row
		}
	}
	return "\n" + errs + "\n" + warnings
}
