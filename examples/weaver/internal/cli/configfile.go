package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/internal/yamlerror"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	configFlag    = "config"
	maxConfigFile = 64 << 10
	// peersKey is the only key of a configuration file that is not the name of a flag.
	peersKey = "peers"
)

// A setting is one key of a configuration file.
type setting struct {
	key    string
	values []string
	list   bool // the values were written as a YAML sequence
	line   int
}

// addConfigFlag adds --config to a command whose flags and RunE are already defined. The file is
// always written for launch; a command with fewer flags ignores the keys it has no use for.
func addConfigFlag(cmd *cobra.Command, usage string) {
	path := cmd.Flags().String(configFlag, "", usage)
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed(configFlag) {
			return run(cmd, args)
		}

		peers, err := loadConfig(cmd.Flags(), *path, textfile.Read)
		if err != nil {
			return err
		}
		if len(args) == 0 {
			args = peers
		}
		return run(cmd, args)
	}
}

// A fileReader is [textfile.Read], or a function that takes its place.
type fileReader func(path string, limit int) ([]byte, error)

// loadConfig is like applyConfig for the file at path.
func loadConfig(flags *pflag.FlagSet, path string, read fileReader) (peers []string, err error) {
	err = readConfig(path, read, func(text []byte) (err error) {
		peers, err = applyConfig(flags, text)
		return err
	})
	return peers, err
}

// readConfig passes the text of the file of --config to parse, and adds the path to its error.
func readConfig(path string, read fileReader, parse func([]byte) error) error {
	if strings.TrimSpace(path) == "" {
		return errors.New("--config: the file name is empty")
	}
	text, err := read(path, maxConfigFile)
	if err != nil {
		return fmt.Errorf("--config: %w", err)
	}

	// A full disk or a failed deployment leaves such a file, and the defaults have no password.
	if len(bytes.TrimSpace(text)) == 0 && path != os.DevNull {
		return fmt.Errorf("--config %s: the file is empty; restore it, or write a comment into it to use the defaults", path)
	}

	if err := parse(text); err != nil {
		return fmt.Errorf("--config %s: %w%s", path, err, pastedHint(string(text), err))
	}
	return nil
}

// pastedHint points to a likely cause of an error in text that was pasted from a document, or returns "".
func pastedHint(text string, err error) string {
	for i, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, "```") {
			return fmt.Sprintf("; remove the Markdown fence on line %d", i+1)
		}

		what := userinput.Lookalike(line)
		if what == "" || strings.HasPrefix(strings.TrimLeft(line, " \t"), "#") {
			continue
		}

		if strings.Contains(err.Error(), what) {
			return "" // the error has named the cause
		}
		return fmt.Sprintf("; line %d contains %s", i+1, what)
	}
	return ""
}

// applyConfig sets the flags that a configuration file contains and the command line does not, and
// returns the peers in the file.
func applyConfig(flags *pflag.FlagSet, text []byte) (peers []string, err error) {
	settings, err := parseConfig(text)
	if err != nil {
		return nil, err
	}
	// Validate against a separate set, so that a mistake in the file is reported even if the
	// command line overrides the key.
	scratch := newLaunchFlags().FlagSet
	passwordGiven := flags.Changed("password") || flags.Changed("password-file")
	var errs []error
	for _, s := range settings {
		if s.key == peersKey {
			peers = s.values
			continue
		}
		err := s.apply(scratch)
		overridden := flags.Changed(s.key) || passwordGiven && strings.HasPrefix(s.key, "password")
		if err == nil && !overridden && flags.Lookup(s.key) != nil {
			err = s.apply(flags)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", s.line, err))
		}
	}
	return peers, errors.Join(errs...)
}

func (s setting) apply(flags *pflag.FlagSet) error {
	f := flags.Lookup(s.key)
	if f == nil {
		if match := userinput.Closest(s.key, append(flagNames(flags), peersKey)); match != "" {
			return fmt.Errorf("unknown key %q; did you mean %q?", s.key, match)
		}
		return fmt.Errorf("unknown key %q; keys are the flags of weaver launch, and %q", s.key, peersKey)
	}
	if _, takesList := f.Value.(pflag.SliceValue); s.list && !takesList {
		return fmt.Errorf("%s takes a single value, not a list", s.key)
	}
	for _, value := range s.values {
		if s.key == "password" && strings.TrimSpace(value) == "" {
			return errors.New("password is empty; remove the key to run without encryption")
		}
		if err := flags.Set(s.key, value); err != nil {
			return err
		}
	}
	return nil
}

// parseConfig parses a YAML mapping from keys to scalars or lists of scalars. Values keep the text
// that they were written with: YAML's implicit types would turn the password 007 into 7.
func parseConfig(text []byte) (settings []setting, err error) {
	root, err := parseMapping(text)
	if err != nil || root == nil {
		return nil, err
	}

	lines := map[string]int{}
	for i := 0; i < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		s := setting{key: key.Value, line: key.Line, list: value.Kind == yaml.SequenceNode}
		if first, duplicate := lines[s.key]; duplicate {
			return nil, fmt.Errorf("line %d: key %q is already set on line %d", s.line, s.key, first)
		}
		lines[s.key] = s.line
		items := []*yaml.Node{value}
		if s.list {
			items = value.Content
		}
		for _, item := range items {
			tagged := item.Style&yaml.TaggedStyle != 0 || item.Tag == "!"

			switch {
			case item.Kind != yaml.ScalarNode || tagged || item.Anchor != "":
				// An unquoted value that starts with ! or & would silently lose its first word.
				return nil, fmt.Errorf("line %d: %q takes a plain value or a list; quote values that start with punctuation", item.Line, s.key)
			case item.Tag == "!!null":
				return nil, fmt.Errorf(`line %d: %q has no value; write "" for an empty one`, s.line, s.key)
			}
			s.values = append(s.values, item.Value)
		}
		settings = append(settings, s)
	}
	return settings, nil
}

// parseMapping parses a YAML document that is a mapping. It returns nil if there are only comments.
func parseMapping(text []byte) (*yaml.Node, error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var document yaml.Node
	if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
		return nil, nil // only comments
	} else if err != nil {
		return nil, yamlerror.Reword(err)
	}

	if err := decoder.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("the file must contain a single YAML document")
	}

	root := document.Content[0]
	if root.Kind != yaml.MappingNode {
		return nil, errors.New(`the file must be YAML with one "key: value" pair per line`)
	}
	return root, checkComments(root)
}

// checkComments finds the comments that have become part of a value.
func checkComments(node *yaml.Node) error {
	if err := userinput.CheckUnquoted(node.Value); err != nil && node.Style == 0 {
		return fmt.Errorf("line %d: %w", node.Line, err)
	}

	for _, child := range node.Content {
		if err := checkComments(child); err != nil {
			return err
		}
	}
	return nil
}
