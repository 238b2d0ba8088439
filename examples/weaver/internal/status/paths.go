package status

import (
	"cmp"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/mesh/vswitch"
)

// pathsText returns a table that says how frames reach each peer, how good that path is, and why it was chosen.
func pathsText(r api.Report) string {
	var b strings.Builder
	table := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "PEER\tPATH\tRTT\tLOSS\tENCRYPTION\tDETAILS")
	for _, p := range paths.Of(r) {
		details := cmp.Or(p.Reason, "-")
		if p.Kind == paths.Direct {
			details = strings.TrimSuffix(fmt.Sprintf("%s to %s; %s", p.Link.Overlay, p.Link.Remote, p.Why()), "; ")
		} else if p.Kind == paths.Relayed && !p.EndToEnd {
			details = strings.TrimSuffix(exposure(r, p)+"; "+p.Reason, "; ")
		}

		if retained := p.Choice.Retained; retained.Kind != "" && !p.Choice.Best.Works {
			details += "; " + retainedText(retained)
		}
		if !p.Present() {
			details = p.Presence() + "; " + details
		}

		cost := p.Cost()
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", OneLine(p.Label()), OneLine(p.String()),
			cmp.Or(cost.RTTText(), "-"), cmp.Or(cost.LossText(), "-"), pathEncryption(r, p), OneLine(details))
	}
	_ = table.Flush() // a Builder does not fail
	return b.String()
}

// retainedText describes a tunnel that the kernel keeps although its link is gone.
func retainedText(p vswitch.Path) string {
	if p.Works {
		return "the retained tunnel returns echoes"
	}
	return "a tunnel is retained, but returns no echoes"
}

// exposure describes a relayed path that is not encrypted from end to end.
func exposure(r api.Report, p paths.Path) string {
	if r.Router.Encryption && !p.Session {
		return p.Via + " may be able to read the traffic" // unless the next frame opens a session that encrypts it
	}
	return p.Via + " can read the traffic"
}

func pathEncryption(r api.Report, p paths.Path) string {
	switch {
	case p.Kind == paths.Unreachable, p.Kind == paths.Pending, p.Kind == paths.Idle, p.Kind == paths.Retained:
		return "-"
	case p.EndToEnd, p.Kind != paths.Relayed && p.Link.Encrypted:
		return "end to end"
	case p.Kind == paths.Relayed && r.Router.Encryption:
		return "hop by hop"
	}
	return "none"
}
