package cli

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// execute runs the weaver command with the given arguments.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	root := newRoot(stdout, stderr)
	if cmd, rest, err := root.Find(args); err == nil {
		if err := checkBooleans(cmd.Flags(), rest); err != nil {
			return err
		}
	}
	root.SetArgs(args)
	return root.ExecuteContext(ctx)
}

func newRoot(stdout, stderr io.Writer) *cobra.Command {
	root := &cobra.Command{
		Use:   "weaver",
		Short: "Connect containers on many hosts to one Ethernet network",
		Long: "Weaver connects containers on many hosts to one Ethernet network, with address allocation, DNS\n" +
			"and encryption. It needs no central store.",
		Example: `  weaver install --password-file FILE host2    # join host2 in an encrypted network
  weaver attach --name web web                 # put the container "web" on the network
  weaver status                                # see whether everything works
  weaver demo                                  # try it on this machine alone`,
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.SetVersionTemplate("weaver {{.Version}}\n")
	root.Flags().Bool("version", false, "print the version")
	root.SetUsageFunc(writeUsage)

	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	group("Getting started", newDemo(), newInstall(), newSet(), newLaunch(), newStatus())
	group("Containers", newAttach(), newDetach(), newList(), newNetwork(), newRoute(), newExpose(), newHide(), newNameCommand(false), newNameCommand(true))
	group("Peers", newConnect(), newForget(), newLeave(), newRemovePeer(), newPrime())
	group("Security", newPassword(), newPeers(), newOperatorKey())
	group("Troubleshooting", newCheck(), newInspect(), newTrace(), newWatch(), newTop(), newFlows(), newUI(), newReport())
	group("Kubernetes and Docker", newClusterCommand(), newPolicy(), newDockerPlugin())
	group("From a laptop", newStationCommand("forward", "Forward local ports to containers"), newStationCommand("proxy", "Run a SOCKS5 proxy into the network"))
	group("Maintenance", newExport(), newApply(), newUninstall(), newCheckEnv(), newReset(), newDowngrade())
	root.AddCommand(newVersion(), newSupervise())
	root.InitDefaultCompletionCmd()

	walk(root, func(cmd *cobra.Command) {
		explainUsageErrors(cmd)
		acceptYesAndNo(cmd.Flags())
		addCompletions(cmd)
	})
	return root
}

// walk calls f for cmd and for every command below it.
func walk(cmd *cobra.Command, f func(*cobra.Command)) {
	f(cmd)
	for _, sub := range cmd.Commands() {
		walk(sub, f)
	}
}

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "weaver", version)
			return err
		},
	}
}
