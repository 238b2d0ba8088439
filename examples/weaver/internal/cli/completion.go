package cli

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
)

// completionTimeout keeps the shell responsive when the daemon hangs.
const completionTimeout = time.Second

// shellSafe matches the names that are offered to the shell. Names from other hosts may contain
// characters that a shell would expand.
var shellSafe = regexp.MustCompile(`^[\w\[][\w.:/\]-]*$`)

var statusParts = slices.Sorted(maps.Keys(status.Parts))

// addCompletions adds shell completion for the arguments and flag values of a command.
func addCompletions(cmd *cobra.Command) {
	words := func(list ...string) cobra.CompletionFunc {
		return cobra.FixedCompletions(list, cobra.ShellCompDirectiveNoFileComp)
	}
	for name, complete := range map[string]cobra.CompletionFunc{
		"mode": words(core.ModeNames...), "overlays": words(core.OverlayNames...), "overlay": words("fastdp2", "fastdp", "sleeve2", "sleeve"),
		"log-level": words("debug", "info", "warning", "error"),
	} {
		_ = cmd.RegisterFlagCompletionFunc(name, complete) // fails if the command has no such flag
	}
	switch cmd.Name() {
	case "status":
		cmd.ValidArgsFunction = words(statusParts...)
	case "forget":
		cmd.ValidArgsFunction = fromReport(api.Query{Connections: true}, func(r api.Report) []string { return r.Targets })
	case "rmpeer":
		cmd.ValidArgsFunction = fromReport(api.Query{Peers: true, Allocators: true}, unreachablePeers)
	case "trace", "inspect", "flows", "ps":
		cmd.ValidArgsFunction = fromReport(api.Query{Attachments: true, Names: true}, containerNames)
	case "attach", "detach", "check-env": // the argument can be a path
	default:
		cmd.ValidArgsFunction = cobra.NoFileCompletions
	}
}

// fromReport returns a completion that picks its candidates from the daemon's report.
func fromReport(q api.Query, pick func(api.Report) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		client, err := newClient(cmd.Flag("http-addr").Value.String())
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		r, _ := client.ReportOf(ctx, q) // without a daemon, the empty report has no candidates
		names := slices.DeleteFunc(pick(r), func(name string) bool { return !shellSafe.MatchString(name) })
		slices.Sort(names)
		return slices.Compact(names), cobra.ShellCompDirectiveNoFileComp
	}
}

func unreachablePeers(r api.Report) (names []string) {
	if r.IPAM == nil {
		return nil
	}
	shared := sharedNicknames(r)
	for _, p := range r.IPAM.Peers {
		switch {
		case p.Reachable:
		case p.Nickname == "" || shared[p.Nickname]:
			names = append(names, p.Peer.String())
		default:
			names = append(names, p.Nickname)
		}
	}
	return names
}

func containerNames(r api.Report) (names []string) {
	for _, a := range match.Workloads(r) {
		names = append(names, topology.Container{ID: a.ID, Names: a.Names}.Label())
	}
	if r.DNS != nil {
		for _, e := range r.DNS.Entries {
			if e.Live() {
				names = append(names, strings.TrimSuffix(e.Hostname, "."+r.DNS.Domain))
			}
		}
	}
	return names
}
