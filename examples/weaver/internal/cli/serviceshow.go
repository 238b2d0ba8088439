package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"go.yaml.in/yaml/v4"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// This file prints the settings for "weaver set", and reads that output for "weaver install --config".

// shownSettings is the output of "weaver set". It contains no password.
type shownSettings struct {
	Flags        []string          `json:"flags" yaml:"flags"`
	Peers        []string          `json:"peers" yaml:"peers"`
	Password     bool              `json:"password" yaml:"password"`
	PasswordFile string            `json:"passwordFile,omitempty" yaml:"passwordFile"`
	Sources      map[string]origin `json:"sources" yaml:"sources"` // by the name of the flag, or "peers"
}

// shownKeys are the keys of shownSettings.
var shownKeys = []string{"flags", peersKey, "password", "passwordFile", "sources"}

func (s serviceConfig) shown() shownSettings {
	options := s.options.Clone()
	origins := maps.Clone(s.origins)

	// A level that is inherited from Weave Net counts as a setting, which a copy for another host needs too.
	if daemon, _ := s.daemon.Secure(); daemon.WeaveNet.Level != "" {
		maps.Copy(options.Flags, oneFlag("min-security", string(daemon.WeaveNet.Level)).Flags)
		origins["min-security"] = fromWeaveNet
	}

	return shownSettings{
		Flags:        append([]string{}, options.Shown()...),
		Peers:        append([]string{}, s.daemon.Peers...),
		Password:     len(s.passwords()) > 0,
		PasswordFile: s.daemon.Security.File.Path,
		Sources:      origins,
	}
}

// showSettings prints the installed settings. It fails afterwards if they are not in effect.
func showSettings(ctx context.Context, out io.Writer, asJSON bool) error {
	c, err := beginChange(ctx, false)
	if err != nil {
		return err
	}
	if !isInstalled(c.service, c.old) {
		return errNotInstalled
	}

	s := c.old
	if peers := c.currentPeers(); !slices.Equal(peers, s.daemon.Peers) {
		s = s.with(layer{origin: fromDaemon, options: install.Options{Peers: peers}, setsPeers: true})
	}

	if asJSON {
		err = json.NewEncoder(out).Encode(s.shown())
	} else {
		err = s.writeYAML(out)
	}

	if c.old.overridden {
		return errOverridden
	}
	return errors.Join(err, c.old.invalid)
}

// writeYAML prints the settings, with their origins as comments.
func (s serviceConfig) writeYAML(out io.Writer) error {
	shown := s.shown()
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)

	list := func(key string, items []string, originOf func(string) origin) {
		if len(items) == 0 {
			fmt.Fprintf(table, "%s: []\n", key)
			return
		}

		fmt.Fprintf(table, "%s:\n", key)
		for _, item := range items {
			fmt.Fprintf(table, "  - %s\t# %s\n", yamlScalar(item), originOf(item))
		}
	}
	originOfFlag := func(word string) origin {
		name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
		return shown.Sources[name]
	}

	list("flags", shown.Flags, originOfFlag)

	// These flags stay in the file of --config, so they are not part of the list.
	inherited := s.effective.Clone()
	maps.DeleteFunc(inherited.Flags, func(name string, _ []string) bool { return parseOptions(shown.Flags).Has(name) })
	for _, word := range inherited.Shown() {
		fmt.Fprintf(table, "  # %s\t# %s\n", yamlScalar(word), originOfFlag(word))
	}

	list(peersKey, shown.Peers, func(string) origin { return shown.Sources[peersKey] })
	fmt.Fprintf(table, "password: %t  # %s\n", shown.Password, s.passwordSource())
	return table.Flush()
}

// plainScalar matches text that YAML reads as the same string without quotes, unless it is "null".
var plainScalar = regexp.MustCompile(`^(--)?\w([\w./=,:@+-]*[\w./=])?$`)

func yamlScalar(text string) string {
	if plainScalar.MatchString(text) && !strings.EqualFold(text, "null") {
		return text
	}
	return strconv.Quote(text) // YAML has all of Go's escapes
}

// isShown reports whether a YAML mapping is the output of "weaver set" instead of a file for launch.
func isShown(root *yaml.Node) bool {
	for i := 0; root != nil && i < len(root.Content); i += 2 {
		if root.Content[i].Value == "flags" {
			return true
		}
	}
	return false
}

// parseShown returns the options in the output of "weaver set", as YAML or as JSON, and reports whether
// the service had a password.
func parseShown(root *yaml.Node) (o install.Options, hasPassword bool, err error) {
	for i := 0; i < len(root.Content); i += 2 {
		if err := checkShownKey(root.Content[i], root.Content[i+1]); err != nil {
			return o, false, fmt.Errorf("line %d: %w", root.Content[i].Line, err)
		}
	}

	var shown shownSettings
	if err := root.Decode(&shown); err != nil {
		return o, false, fmt.Errorf("invalid settings: %w", err)
	}
	if err := userinput.CheckWords(shown.Flags); err != nil {
		return o, false, fmt.Errorf("flags: %w", err)
	}

	o = parseOptions(shown.Flags)
	o.Peers = shown.Peers

	if o.Value("password") == install.Hidden {
		delete(o.Flags, "password")
		shown.Password = true
	}
	if shown.PasswordFile != "" && !o.Has(configFlag) && shown.PasswordFile != o.Value("password-file") {
		return o, false, errors.New("passwordFile differs from --password-file in flags; correct or remove it")
	}
	return o, shown.Password, nil
}

func checkShownKey(key, value *yaml.Node) error {
	if !slices.Contains(shownKeys, key.Value) {
		return fmt.Errorf(`unknown key %q (valid beside "flags": %s)`, key.Value, strings.Join(shownKeys[1:], ", "))
	}

	// The decoder's error would quote the value.
	if key.Value == "password" && value.Decode(new(bool)) != nil {
		return errors.New(`beside "flags", password is true or false; pass the password with --password-file`)
	}

	// A file that is cut off after a key must not remove all flags or all peers.
	isList := key.Value == "flags" || key.Value == peersKey
	if isList && value.Kind != yaml.SequenceNode {
		return fmt.Errorf("%s must be a list; write [] for an empty list", key.Value)
	}

	// YAML joins an item that is indented too far to the item before it, whose value would swallow it.
	for _, item := range value.Content {
		joined := item.Style == 0 && strings.Contains(item.Value, " -")
		if key.Value == "flags" && (joined || !strings.HasPrefix(item.Value, "-")) {
			return errors.New(`write each flag as an item of its own, such as "- --port=7000"`)
		}
	}
	return nil
}
