package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/fastdp/hostnet"
)

func newDowngrade() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "downgrade",
		Short: "Prepare this host to return to Weave Net 2.8",
		Long: `Prepare this host to run Weave Net 2.8 again, keeping its containers and their addresses. Stop the
daemon first. The command prints the next step.`,
		Example: "  systemctl stop weaver && weaver downgrade",
	}
	file := cmd.Flags().String("export", "", "where to write Weave Net's data file (default: its previous location on this host)")
	return afterDaemon(cmd, func(c launch.Config) error {
		d, err := launch.Downgrade(c, *file)
		if err != nil {
			return err
		}
		return printNextStep(cmd.OutOrStdout(), d)
	})
}

// launchVariables are environment variables with which Weave Net starts in the mode of the existing devices. It refuses to start
// in any other.
var launchVariables = map[hostnet.Mode]string{
	hostnet.ModeBridge: "WEAVE_NO_FASTDP=1 ",
	hostnet.ModeFastdp: "WEAVE_NO_BRIDGED_FASTDP=1 ",
}

func printNextStep(out io.Writer, d weavenet.Downgraded) error {
	options := "--name " + d.Peer
	if d.Range != "" {
		options += " --ipalloc-range " + d.Range
	}
	text := "This host is ready for Weave Net 2.8.\n"
	if d.File != "" {
		text += fmt.Sprintf("Its data file is %s. Addresses in use: %d.\n", d.File, d.Addresses)
	}
	_, err := fmt.Fprintf(out, "%s\nNext step, with the password and the peers of your cluster:\n\n    %sweave launch %s PEER...\n", text, launchVariables[d.Mode], options)
	return err
}
