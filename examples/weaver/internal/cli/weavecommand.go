package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/background"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
)

// calledAsWeave reports whether args invoke the weave command. If the executable itself is named
// weave, the helper processes that it or its unit starts have that name too, but they run weaver's commands.
func calledAsWeave(args []string) bool {
	helper := len(args) > 1 && slices.Contains([]string{docker.RelayCommand, background.Command, "check-env"}, args[1])
	return filepath.Base(args[0]) == "weave" && !helper
}

// runWeave runs the command of Weave Net, and returns its exit code.
func runWeave(ctx context.Context, stdout, stderr io.Writer) int {
	flags := newLaunch().Flags()
	supported := func(option string) bool {
		if option == "proxy" && wait.CheckStatic() != nil {
			return false // unless the user asks for it
		}
		return len(option) > 1 && flags.Lookup(option) != nil || len(option) == 1 && flags.ShorthandLookup(option) != nil
	}
	args, err := weaveArgs(os.Args[1:])
	if err != nil {
		fmt.Fprintln(stderr, status.OneLine(err.Error()))
		return 1
	}
	command, err := weave.New(version, engine.Engine{}, supported)
	if err != nil {
		fmt.Fprintln(stderr, err)
		return 1
	}
	command.Out, command.Err, command.Warnings = stdout, stderr, stderr
	command.Retire = func(ctx context.Context, socket string) error { return retireDocker(ctx, command.Service, socket) }
	command.Check = checkJob
	return command.Run(ctx, args)
}

// checkJob implements [weave.Command.Check].
func checkJob(ctx context.Context, job background.Job) error {
	if len(job.Args) == 0 {
		return errors.New("the service's job has no arguments")
	}
	return commandConfig(job.Args[1:], job.Env).checkRestart(ctx)
}

// weaveBooleans are the boolean options of the weave command that weaver launch does not have.
var weaveBooleans = strings.Fields("no-restart no-fastdp no-bridged-fastdp replace force restore rewrite-hosts without-masquerade")

// weaveArgs checks the arguments of the weave command for misused boolean options. For launch, it
// also joins each of the daemon's flags with its value, because package weave knows only Weave Net's
// options and would take the value of a newer flag for a peer.
func weaveArgs(args []string) (joined []string, err error) {
	flags := pflag.NewFlagSet("weave", pflag.ContinueOnError)
	command := slices.IndexFunc(args, func(arg string) bool { return arg != "--local" })
	isLaunch := command >= 0 && args[command] == "launch"
	if isLaunch {
		flags = newLaunch().Flags()
	} else {
		flags.Bool("without-dns", false, "")
		flags.Bool("no-multicast-route", false, "")
	}
	for _, name := range weaveBooleans {
		flags.Bool(name, false, "")
	}
	if err := checkBooleans(flags, args); err != nil || !isLaunch {
		return args, err
	}
	for i := 0; i < len(args); i++ {
		arg := args[i]
		if f := lookupFlag(flags, arg); f != nil && f.NoOptDefVal == "" && i+1 < len(args) {
			i++
			arg += "=" + args[i]
		}
		name, value, _ := strings.Cut(arg, "=")
		on, isBoolean := booleanWords[strings.ToLower(value)]
		switch f := lookupFlag(flags, name); {
		case isBoolean && f != nil && f.Value.Type() == "bool": // package weave would take "no" for true
			arg = fmt.Sprint(name, "=", on)
		case name == "--config": // the defaults that weave launch passes as flags would override the file
			return nil, errors.New("weave launch does not support --config; use weaver launch")
		case name == "--password-file" && value != "": // the daemon has another working directory
			if value, err = filepath.Abs(value); err != nil {
				return nil, err
			}
			arg = name + "=" + value
		}
		joined = append(joined, arg)
	}
	return joined, nil
}

// newSupervise returns the command that runs a daemon for "weave launch".
func newSupervise() *cobra.Command {
	cmd := &cobra.Command{Use: background.Command + " FOLDER", Hidden: true, Args: cobra.ExactArgs(1)}
	once := cmd.Flags().Bool("once", false, "do not restart the daemon")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		surviveHangups(cmd.Context(), slog.Default())
		if *once {
			return background.RunJob(cmd.Context(), args[0])
		}
		return background.Supervise(cmd.Context(), args[0])
	}
	return cmd
}
