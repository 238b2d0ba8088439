package cli

import (
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// launchFlagGroups sorts the flags of launch into the sections of its help. A flag belongs to the
// first group with a matching pattern.
var launchFlagGroups = []struct{ title, patterns string }{
	{"General", "unset remove-peer force dry-run json config log-level db-prefix name nickname"},
	{"Peer", "host port advertise no-discovery port-mapping conn-limit full-mesh resume min-protocol-version"},
	{"Distance", "leaf uplink-rate prefer-near"},
	{"Encryption", "password* min-security allow-weak-password allow-workload-peers operator-key trusted-subnets"},
	{"Network", "mode shortcut overlays mtu no-tap weave-bridge expose no-masq* routes *-snooping max-port-macs *-guard no-backstop *network-policies exempt-secondary-interfaces"},
	{"Address allocation", "ipalloc-* ipv6 ephemeral"},
	{"DNS", "no-dns host-dns dns-* resolv-conf min-answer-lifetime"},
	{"API and monitoring", "*-addr allow-tcp-control flow-records ipfix-collector"},
	{"Docker", "*docker-* plugin*"},
	{"Docker proxy", "proxy allow-open-proxy listen tls* hostname-* *rewrite-* no-default-ipalloc without-dns no-multicast-route"},
	{"Migration", "import replace-weave-net"},
}

// commonFlags are the flags that the help of install and set shows without --help-all.
var commonFlags = map[string]string{
	"install": "password-file plugin expose host-dns spoof-guard ipv6 ipalloc-range nickname min-security force",
	"set":     "unset remove-peer password-file plugin expose host-dns spoof-guard ipv6 min-security force",
}

const helpAll = "help-all"

// addHelpAll adds --help-all to a command that is listed in commonFlags, and whose RunE is already defined.
func addHelpAll(cmd *cobra.Command) {
	all := cmd.Flags().Bool(helpAll, false, "show the help with all flags")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *all {
			return cmd.Help()
		}
		return run(cmd, args)
	}
}

// isAbridged reports whether the help of a command leaves out flags.
func isAbridged(cmd *cobra.Command) bool {
	return cmd.Flags().Lookup(helpAll) != nil && !cmd.Flags().Changed(helpAll)
}

// A flagSection is a list of flags under one heading.
type flagSection struct {
	title string
	flags *pflag.FlagSet
}

// flagSections returns the visible flags of a command, without --help. Only the commands that take
// the flags of launch have so many that they need more than one section.
func flagSections(cmd *cobra.Command) (sections []flagSection) {
	placed := map[string]bool{"help": true, helpAll: true}
	add := func(title, patterns string) {
		set := pflag.NewFlagSet(title, pflag.ContinueOnError)
		set.SortFlags = false
		for pattern := range strings.FieldsSeq(patterns) {
			cmd.Flags().VisitAll(func(f *pflag.Flag) {
				if match, _ := path.Match(pattern, f.Name); match && !f.Hidden && !placed[f.Name] {
					placed[f.Name] = true
					set.AddFlag(f)
				}
			})
		}
		if set.HasFlags() {
			sections = append(sections, flagSection{title, set})
		}
	}
	if isAbridged(cmd) {
		add("Common flags", commonFlags[cmd.Name()])
		return sections
	}
	if cmd.Name() != "launch" && cmd.Flags().Lookup(helpAll) == nil {
		add("Flags", "*")
		return sections
	}
	for _, g := range launchFlagGroups {
		add(g.title+" flags", g.patterns)
	}
	add("Other flags", "*")
	return sections
}

// writeUsage writes the part of a command's help that follows its description.
func writeUsage(cmd *cobra.Command) error {
	var b strings.Builder
	fmt.Fprintf(&b, "Usage:\n  %s\n", useLine(cmd))
	if cmd.HasExample() {
		fmt.Fprintf(&b, "\nExamples:\n%s\n", cmd.Example)
	}
	other := &cobra.Group{Title: "Commands"}
	if len(cmd.Groups()) > 0 {
		other.Title = "Other commands"
	}
	for _, g := range append(slices.Clone(cmd.Groups()), other) {
		heading := "\n" + g.Title + ":\n"
		for _, sub := range cmd.Commands() {
			if sub.GroupID == g.ID && sub.IsAvailableCommand() {
				fmt.Fprintf(&b, "%s  %-*s  %s\n", heading, sub.NamePadding(), sub.Name(), sub.Short)
				heading = ""
			}
		}
	}
	const defaultWidth, minWidth = 100, 80
	width, _ := terminalWidth(os.Stdout)
	if width < minWidth {
		width = defaultWidth
	}
	for _, s := range flagSections(cmd) {
		userinput.HideSwitchValues(s.flags)
		fmt.Fprintf(&b, "\n%s:\n%s", s.title, s.flags.FlagUsagesWrapped(width))
	}
	if isAbridged(cmd) {
		fmt.Fprintf(&b, "\nRun \"%s --%s\" to see all flags.\n", cmd.CommandPath(), helpAll)
	}
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(&b, "\nRun \"%s COMMAND --help\" for more information about a command.\n", cmd.CommandPath())
	}
	_, err := io.WriteString(cmd.OutOrStderr(), b.String())
	return err
}

// useLine returns the synopsis of a command.
func useLine(cmd *cobra.Command) string {
	if cmd.HasAvailableSubCommands() {
		return cmd.CommandPath() + " COMMAND"
	}
	line := cmd.CommandPath()
	if len(flagSections(cmd)) > 0 {
		line += " [flags]"
	}
	return line + strings.TrimPrefix(cmd.Use, cmd.Name())
}
