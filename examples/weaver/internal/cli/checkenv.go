package cli

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

func newCheckEnv() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check-env [FILE]",
		Short: "Validate the environment file of the systemd service",
		Long: "Find invalid flags, and settings that systemd would ignore, in the service's environment file, by\n" +
			"default /etc/default/weaver. The command also warns about stray characters in the password, and\n" +
			"otherwise prints nothing if the file is valid. The service runs it before each start.",
		Example: "  weaver check-env && systemctl restart weaver",
		Args:    cobra.MaximumNArgs(1),
	}

	// The unit passes this flag to find out whether the binary is a release that can use the kept sockets.
	byUnit := cmd.Flags().Bool("handover", false, "")
	cmd.Flags().Lookup("handover").Hidden = true

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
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
		return checkSavedFlags(path, file)
	}
	return cmd
}

// checkSavedFlags parses the flags in a settings file. It does not open the files that they name, so
// that it also works on another host.
func checkSavedFlags(path string, file systemd.Settings) error {
	cmd := &cobra.Command{Use: "launch"}
	addLaunchFlags(cmd.Flags())
	if err := errors.Join(parseEach(cmd, optionsOfFile(file).Words())...); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
