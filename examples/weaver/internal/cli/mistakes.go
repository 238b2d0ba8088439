package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
)

// explainUsageErrors makes the errors for unknown commands, unknown flags and wrong arguments end
// in a suggestion or in a pointer to the help. Cobra's own suggestions cover only commands, and take
// several lines.
func explainUsageErrors(cmd *cobra.Command) {
	seeHelp := func(err error) error {
		if err == nil {
			return nil
		}
		return fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())
	}
	unknownCommand := func(name string) error {
		var names []string
		for _, sub := range cmd.Commands() {
			if !sub.Hidden {
				names = append(names, sub.Name())
			}
		}
		if match := userinput.Closest(name, names); match != "" {
			return fmt.Errorf("unknown command %q; did you mean %q?", name, match)
		}
		return seeHelp(fmt.Errorf("unknown command %q", name))
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		if cmd.HasSubCommands() && cmd.Flags().NArg() > 0 { // the flag belongs to a misspelled command
			return unknownCommand(cmd.Flags().Arg(0))
		}
		if unknown := new(pflag.NotExistError); errors.As(err, &unknown) {
			name := unknown.GetSpecifiedName()
			if letters := unknown.GetSpecifiedShortnames(); letters != "" { // a long flag with one dash
				name, _, _ = strings.Cut(letters, "=")
			}
			if what := userinput.Lookalike(name); what != "" {
				return fmt.Errorf("the name of a flag contains %s; type it again", what) // a password may follow in the same word
			}
			if match := userinput.Closest(name, flagNames(cmd.Flags())); match != "" {
				return fmt.Errorf("%w; did you mean --%s?", err, match)
			}
		}
		if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
			if what := userinput.Lookalike(invalid.GetValue()); what != "" {
				return fmt.Errorf("the value of --%s contains %s; type it again", invalid.GetFlag().Name, what)
			}
		}
		return seeHelp(err)
	})
	if cmd.HasSubCommands() {
		// Cobra validates arguments only for a command that can run. Otherwise it would answer a
		// misspelled subcommand with the help and exit status 0.
		cmd.Args = cobra.ArbitraryArgs
		cmd.RunE = func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return unknownCommand(args[0])
			}
			return cmd.Help()
		}
	} else if validate := cmd.Args; validate != nil {
		cmd.Args = func(_ *cobra.Command, args []string) error {
			err := validate(cmd, args)
			if err != nil {
				err = fmt.Errorf("wrong number of arguments (got %d, usage: %s)", len(args), useLine(cmd))
			}
			return seeHelp(err)
		}
	}
}

func flagNames(flags *pflag.FlagSet) (names []string) {
	flags.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return names
}

var booleanWords = map[string]bool{"true": true, "yes": true, "on": true, "false": false, "no": false, "off": false}

// checkBooleans rejects a boolean flag that is followed by a word such as "true" or "no". The flag
// parser would turn the flag on, whatever the word says, and take the word for a peer or a
// container. An argument that really has such a name can be given after "--".
func checkBooleans(flags *pflag.FlagSet, args []string) error {
	for i := 0; i+1 < len(args) && args[i] != "--"; i++ {
		f := lookupFlag(flags, args[i])
		switch {
		case f == nil:
		case f.NoOptDefVal == "":
			i++ // skip the flag's value
		case f.Value.Type() == "bool":
			word := strings.ToLower(input.Trim(args[i+1]))
			value, isBoolean := booleanWords[word]
			if word == "0" || word == "1" {
				// These are process IDs for attach, but never peers for a command with launch's flags.
				value, isBoolean = word == "1", flags.Lookup("port") != nil
			}
			if isBoolean {
				return fmt.Errorf("%s %s: a boolean flag takes no separate value; %s", args[i], args[i+1], booleanAdvice(f, value))
			}
		}
	}
	return nil
}

func booleanAdvice(f *pflag.Flag, value bool) string {
	if value {
		return "write just --" + f.Name
	}
	return fmt.Sprintf("write --%s=false", f.Name)
}

// lookupFlag returns the flag that arg consists of, or nil if arg is anything else.
func lookupFlag(flags *pflag.FlagSet, arg string) *pflag.Flag {
	switch name := strings.TrimLeft(arg, "-"); {
	case name == arg:
		return nil
	case len(name) == 1:
		return flags.ShorthandLookup(name)
	default:
		return flags.Lookup(name)
	}
}

// acceptYesAndNo lets all boolean flags in the set take the values yes, no, on and off as well.
func acceptYesAndNo(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = booleanValue{f.Value}
		}
	})
}

type booleanValue struct{ pflag.Value }

func (b booleanValue) IsBoolFlag() bool { return true }

func (b booleanValue) Set(text string) error {
	text = strings.ToLower(input.Trim(text))
	if value, known := booleanWords[text]; known {
		text = strconv.FormatBool(value)
	}
	if b.Value.Set(text) != nil {
		return errors.New("must be true or false")
	}
	return nil
}
