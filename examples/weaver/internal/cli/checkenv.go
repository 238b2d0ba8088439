package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// weaveUnit is the unit of "weave launch".
const weaveUnit = "weave.service"

func newCheckEnv() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check-env [FILE]",
		Short: "Validate the environment file of the systemd service",
		Long: `Find invalid flags, settings that the daemon would refuse, and lines that systemd would ignore in the
service's environment file, /etc/default/weaver. The command also fails if a restart would cut off peers
that use the legacy handshake. It warns about a weak password or stray characters in it, and otherwise
prints nothing if the file is valid. The packages run it before they restart the daemon.

Another FILE may be meant for another host, so the command does not open the files that it names.`,
		Example: "  weaver check-env && systemctl restart weaver",
		Args:    cobra.MaximumNArgs(1),
	}

	// The unit passes this flag, which limits the check to the file's syntax. If that fails, the unit closes the kept sockets.
	byUnit := cmd.Flags().Bool("handover", false, "")
	cmd.Flags().Lookup("handover").Hidden = true

	// The packages pass this flag for the units of "weave launch", which have no environment file.
	unit := cmd.Flags().String("unit", "", "")
	cmd.Flags().Lookup("unit").Hidden = true

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *unit != "" {
			return checkUnit(cmd.Context(), *unit)
		}

		path := systemdunit.EnvironmentFile
		if len(args) > 0 {
			path = args[0]
		}

		// The daemon checks its own flags, which a drop-in may have replaced.
		if err := systemd.CheckEnvironmentFile(path); err != nil || *byUnit {
			return err
		}

		file, err := systemd.ReadSettings(path)
		if err != nil {
			return err
		}
		if surplus := core.PasswordSurplus(file.PasswordValue()); surplus != "" {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the password has %s, which is part of the password\n", surplus)
		}

		if path == systemdunit.EnvironmentFile {
			return checkService(cmd.Context(), cmd.ErrOrStderr())
		}
		if err := checkForeignSettings(file); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		return nil
	}
	return cmd
}

// checkService returns an error unless the service can restart with its settings and keep its neighbours.
func checkService(ctx context.Context, warnings io.Writer) error {
	service := install.Inspect(ctx)
	s, err := installedConfig(service)

	switch {
	case err != nil:
		return err
	case s.invalid != nil: // it names the file
		return s.invalid
	case s.overridden:
		return checkProcess(ctx, service)
	}

	// The settings of a service that nobody uses say nothing about a daemon that was started in another way.
	if !isInstalled(service, s) && !service.Running {
		if weave, err := systemdunit.Show(ctx, weaveUnit); err == nil && weave.PID != 0 {
			return checkUnit(ctx, weaveUnit)
		}
		if _, err := os.Stat(systemdunit.EnvironmentFile); errors.Is(err, fs.ErrNotExist) {
			fmt.Fprintf(warnings, "warning: this host has no service to check; to check other flags, pass a FILE with the line WEAVER_FLAGS=\"FLAGS\"\n")
			return nil
		}
	}

	if err := s.checkRestart(ctx); err != nil {
		return fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, err)
	}

	// This host would start, but a new host with the same settings would not.
	for _, gap := range s.daemon.WeakPasswords() {
		if gap.Mistake {
			fmt.Fprintln(warnings, "warning:", gap.Text)
		}
	}
	return nil
}

func checkUnit(ctx context.Context, name string) error {
	state, err := systemdunit.Show(ctx, name)
	if err != nil {
		return err
	}
	if err := checkProcess(ctx, install.Service{State: state}); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// checkForeignSettings checks a settings file as far as that is possible without the host that it is meant for.
func checkForeignSettings(file systemd.Settings) error {
	options := optionsOfFile(file)

	cmd := &cobra.Command{Use: "launch"}
	flags := addLaunchFlags(cmd.Flags())
	flags.reader.Env = append([]string{}, file.Env...) // nil would mean the user's variables

	// The file of --config may hold any other flag.
	if err := errors.Join(parseEach(cmd, options.Words())...); err != nil || options.Has(configFlag) {
		return err
	}

	daemon, err := flags.values(options.Peers)
	if err != nil {
		return err
	}
	if err := daemon.Validate(); err != nil || options.Has("password-file") || daemon.WeaveNet.Replace {
		return err
	}

	// The files of this host say nothing about the other host, which may have a cluster already.
	daemon.DBPrefix = ""
	daemon.Security.Joining = true
	_, err = daemon.Secure()
	return err
}
