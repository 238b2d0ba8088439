package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/pagetest"
)

const referenceIntro = `# Commands and flags

This page lists every ~weaver~ command with its flags. ~weaver COMMAND --help~ prints the same text, with examples.
For the ~weave~ command, see [weave-command.md](weave-command.md).

A boolean flag takes its value after an equals sign: write ~--expose~ or ~--expose=false~.
~--expose false~ is an error.

Commands that talk to the daemon accept ~--http-addr~, the path or host:port of its control socket
(default: ~/run/weaver.sock~). See also [how to name a container](../guides/diagnosis.md#naming-a-container).

## Configuration file

~weaver launch --config FILE~ reads flags from a YAML file of at most 64 KiB. ~check~, ~reset~ and
~downgrade~ accept the same file.

~~~yaml
peers: [host2, host3]
password-file: /etc/weaver/password
expose: true
trusted-subnets:
  - 192.168.0.0/16
~~~

Each key is the name of a flag of ~launch~, or ~peers~. Unknown keys, duplicate keys and keys without a
value are errors. A flag on the command line replaces the key of the same name, and peers on the
command line replace ~peers~. The daemon reads the file once, at startup.

The password comes from the command line if it is given there, otherwise from the configuration
file, otherwise from ~WEAVE_PASSWORD~.
Newlines at the end of a password file are not part of the password.

## Shell completion

The packages and ~weaver install~ set up completion for bash, zsh and fish. Otherwise add this
line to your shell's startup file, with the name of your shell:

    source <(weaver completion bash)
`

// TestReference checks that docs/reference/flags.md matches the commands.
func TestReference(t *testing.T) {
	var b strings.Builder
	b.WriteString(strings.ReplaceAll(referenceIntro, "~", "`"))
	root := newRoot(io.Discard, io.Discard)
	for _, group := range root.Groups() {
		fmt.Fprintf(&b, "\n## %s\n", group.Title)
		for _, top := range root.Commands() {
			if top.GroupID == group.ID {
				walk(top, func(cmd *cobra.Command) { describeCommand(&b, cmd) })
			}
		}
	}
	pagetest.CheckPage(t, "../../../../docs/reference/flags.md", b.String())
}

func describeCommand(b *strings.Builder, cmd *cobra.Command) {
	if cmd.Hidden || cmd.HasSubCommands() {
		return
	}
	description := cmd.Long
	if description == "" {
		description = cmd.Short + "."
	}
	// The introduction covers the names of containers, which many commands repeat in their help.
	description = strings.TrimSpace(strings.Replace(description, "\n"+containerHelp, "", 1))
	fmt.Fprintf(b, "\n### %s\n\n", cmd.CommandPath())
	if strings.TrimSuffix(useLine(cmd), " [flags]") != cmd.CommandPath() { // the command takes arguments
		fmt.Fprintf(b, "    %s\n\n", useLine(cmd))
	}
	fmt.Fprintln(b, description)
	if cmd.Flags().Lookup(helpAll) != nil {
		b.WriteString("\n" + describeFlags(beyondLaunch(cmd.Flags())))
		return
	}
	sections := flagSections(cmd)
	for _, section := range sections {
		if len(sections) > 1 {
			fmt.Fprintf(b, "\n#### %s\n", section.title)
		}
		if list := describeFlags(section.flags); list != "" {
			b.WriteString("\n" + list)
		}
	}
}

// beyondLaunch returns the flags that the page does not list under launch.
func beyondLaunch(flags *pflag.FlagSet) *pflag.FlagSet {
	ofLaunch := newLaunch().Flags()

	own := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(f *pflag.Flag) {
		if ofLaunch.Lookup(f.Name) == nil && f.Name != helpAll {
			own.AddFlag(f)
		}
	})
	return own
}

// describeFlags lists the flags, except for the clients' --http-addr, which the introduction covers.
func describeFlags(flags *pflag.FlagSet) string {
	var b strings.Builder
	escape := strings.NewReplacer("$", `\$`, "*", `\*`)
	flags.VisitAll(func(f *pflag.Flag) {
		kind, usage := pflag.UnquoteUsage(f)
		if f.Name == "http-addr" && strings.HasPrefix(usage, "the daemon's control socket") {
			return
		}
		name := strings.TrimSpace("--" + f.Name + " " + kind)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		fmt.Fprintf(&b, "- `%s`: %s", name, escape.Replace(usage))
		if !slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
			fmt.Fprintf(&b, " (default: `%s`)", strings.Replace(f.DefValue, ":"+version, ":VERSION", 1))
		}
		b.WriteString("\n")
	})
	return b.String()
}
