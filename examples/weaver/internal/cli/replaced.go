package cli

import (
	"context"
	"io"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// printReplacedPeers follows "status ipam" on a terminal, where a rebuilt host has two lines. It
// says which peer is dead, and how to remove it.
func printReplacedPeers(ctx context.Context, client *api.Client, out io.Writer) error {
	report, err := client.ReportOf(ctx, api.Query{Problems: true})
	if err != nil {
		return err
	}

	list := slices.DeleteFunc(problems.Of(report), func(p problem.Problem) bool { return p.Code != problem.PeerReplaced })
	if len(list) == 0 {
		return nil
	}

	mark := painter(colourAllowed()).paint(yellow, "!")
	_, err = io.WriteString(escape.Raw(out), "\n"+problemLines(problems.Abridge(list), true, mark))
	return err
}
