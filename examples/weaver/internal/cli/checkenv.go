package cli

import (
	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
)

func newCheckEnv() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check-env [FILE]",
		Short: "Validate the environment file of the systemd service",
		Long: "Find settings that systemd would ignore in the service's environment file, by default\n" +
			"/etc/default/weaver. The command prints nothing if the file is valid. The service runs it before\neach start.",
		Example: "  weaver check-env && systemctl restart weaver",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			path := "/etc/default/weaver"
			if len(args) > 0 {
				path = args[0]
			}
			return systemd.CheckEnvironmentFile(path)
		},
	}
	// The unit passes this flag to find out whether the binary is a release that can use the kept sockets.
	cmd.Flags().Bool("handover", false, "")
	cmd.Flags().Lookup("handover").Hidden = true
	return cmd
}
