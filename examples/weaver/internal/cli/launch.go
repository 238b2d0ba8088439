package cli

import (
	"errors"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/flagvalue"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
)

func newLaunch() *cobra.Command {
	var f launch.Flags
	cmd := &cobra.Command{
		Use:   "launch [flags] [PEER...]",
		Short: "Run the daemon in the foreground, connected to the given peers (host or host:port)",
		RunE: func(cmd *cobra.Command, peers []string) error {
			c, err := f.Config(version, peers)
			if err != nil {
				return err
			}
			return launch.Run(cmd.Context(), c)
		},
	}
	f.Register(cmd.Flags())
	return cmd
}

func newReset() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Remove the interfaces, bridge, firewall rules, datapath and encryption of a stopped daemon from this host; keeps its files",
	}
	return afterDaemon(cmd, launch.Reset)
}

// afterDaemon completes a command for a host on which the daemon is stopped.
func afterDaemon(cmd *cobra.Command, run func(launch.Config) error) *cobra.Command {
	var p core.LocalFlags
	p.Register(cmd.Flags(), "control socket, to check that no daemon runs; blank: no check")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(*cobra.Command, []string) error {
		var errs flagvalue.Errors
		c := core.Config{Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		p.Read(&errs, &c)
		if len(errs) > 0 {
			return errors.Join(errs...)
		}
		return run(launch.Config{Config: c})
	}
	return cmd
}
