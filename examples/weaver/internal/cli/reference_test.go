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

~weaver COMMAND --help~ prints the same text as this page, with examples.
For the ~weave~ command, see [weave-command.md](weave-command.md).

A boolean flag takes its value after an equals sign: write ~--expose~ or ~--expose=false~.
~--expose false~ is an error.

Commands that talk to the daemon accept ~--http-addr~, the path or host:port of its control socket
(default: ~/run/weaver.sock~). See also [how to name a container](../guides/diagnosis.md#naming-a-container).

## Configuration file

[~weaver launch --config FILE~](#weaver-launch) reads flags from a YAML file of at most 64 KiB. ~check~, ~reset~ and
~downgrade~ accept the same file.

~~~yaml
peers: [host2, host3]
password-file: /etc/weaver/password
expose: true
trusted-subnets:
  - 192.168.0.0/16
~~~

Duplicate keys and keys without a value are errors. Peers on the command line replace ~peers~.
The daemon reads the file once, at startup.

A password on the command line or in this file overrides ~WEAVE_PASSWORD~.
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
	seen := flagIndex{}
	for _, group := range root.Groups() {
		fmt.Fprintf(&b, "\n## %s\n", group.Title)
		for _, top := range root.Commands() {
			if top.GroupID == group.ID {
				walk(top, func(cmd *cobra.Command) { describeCommand(&b, cmd, seen) })
			}
		}
	}
	pagetest.CheckPage(t, "../../../../docs/reference/flags.md", b.String())
}

func describeCommand(b *strings.Builder, cmd *cobra.Command, seen flagIndex) {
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
	if usage := strings.Replace(useLine(cmd), " [flags]", "", 1); usage != cmd.CommandPath() { // the command takes arguments
		fmt.Fprintf(b, "    %s\n\n", usage)
	}
	fmt.Fprintln(b, description)
	if cmd.Flags().Lookup(helpAll) != nil {
		b.WriteString("\n" + seen.describe(cmd, beyondLaunch(cmd.Flags())))
		return
	}
	sections := flagSections(cmd)
	for _, section := range sections {
		if len(sections) > 1 {
			fmt.Fprintf(b, "\n#### %s\n", section.title)
		}
		if list := seen.describe(cmd, section.flags); list != "" {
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

// A flagIndex maps the description of a flag to the first command that has it.
type flagIndex map[string]*cobra.Command

// describe lists flags of cmd. A flag that an earlier command describes identically gets a link to that
// command. The clients' --http-addr is omitted, because the introduction covers it.
func (seen flagIndex) describe(cmd *cobra.Command, flags *pflag.FlagSet) string {
	var b strings.Builder
	var earlier []*cobra.Command
	shared := map[*cobra.Command][]string{}

	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name == "http-addr" && strings.HasPrefix(f.Usage, "the daemon's control socket") {
			return
		}

		// The text of --json is hardly longer than a link, and describes each command's own output.
		line := describeFlag(f)
		first := seen[line]
		if first == nil || f.Name == "json" {
			seen[line] = cmd
			fmt.Fprintln(&b, line)
			return
		}

		if shared[first] == nil {
			earlier = append(earlier, first)
		}
		shared[first] = append(shared[first], "`--"+f.Name+"`")
	})

	for _, first := range earlier {
		name := strings.TrimPrefix(first.CommandPath(), "weaver ")
		anchor := strings.ReplaceAll(first.CommandPath(), " ", "-")
		fmt.Fprintf(&b, "- %s: see [`%s`](#%s)\n", strings.Join(shared[first], ", "), name, anchor)
	}
	return b.String()
}

// describeFlag returns the list item for a flag.
func describeFlag(f *pflag.Flag) string {
	kind, usage := pflag.UnquoteUsage(f)
	name := strings.TrimSpace("--" + f.Name + " " + kind)
	if f.Shorthand != "" {
		name = "-" + f.Shorthand + ", " + name
	}

	escape := strings.NewReplacer("$", `\$`, "*", `\*`)
	line := fmt.Sprintf("- `%s`: %s", name, escape.Replace(usage))
	if !slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
		line += fmt.Sprintf(" (default: `%s`)", strings.Replace(f.DefValue, ":"+version, ":VERSION", 1))
	}
	return line
}
