package install

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

// Options are the command line with which the service starts the daemon. They may be invalid.
type Options struct {
	// Flags holds the words of each flag by its name. A word is --name or --name=value, and a flag
	// that was repeated has several words.
	Flags map[string][]string
	Peers []string
}

// ParseOptions splits a command line as the given flags would. It also keeps unknown flags and
// invalid values, so that a command can correct them.
func ParseOptions(words []string, known *pflag.FlagSet) Options {
	o := Options{Flags: map[string][]string{}}

	for len(words) > 0 {
		word := words[0]
		words = words[1:]

		if word == "--" {
			o.Peers = append(o.Peers, words...)
			break
		}
		if !isFlag(word) {
			o.Peers = append(o.Peers, word)
			continue
		}

		word = longForm(word, known)
		name, _, hasValue := strings.Cut(strings.TrimLeft(word, "-"), "=")
		if !hasValue && len(words) > 0 && takesValue(known.Lookup(name), words[0]) {
			word += "=" + words[0]
			words = words[1:]
		}
		o.Flags[name] = append(o.Flags[name], word)
	}

	return o
}

func isFlag(word string) bool { return len(word) > 1 && word[0] == '-' }

// takesValue reports whether the next word is the value of a flag. After an unknown flag, a word is
// more likely its value than a peer, because peers have a variable of their own.
func takesValue(f *pflag.Flag, next string) bool {
	if f == nil {
		return !isFlag(next)
	}
	return f.NoOptDefVal == ""
}

// longForm replaces a shorthand, as in -H, -H=value or -Hvalue, by the name of its flag.
func longForm(word string, known *pflag.FlagSet) string {
	if strings.HasPrefix(word, "--") {
		return word
	}
	f := known.ShorthandLookup(word[1:2])
	if f == nil {
		return word
	}

	value := word[2:]
	if value == "" {
		return "--" + f.Name
	}
	if len(value) > 1 { // for pflag, a lone equals sign is the value
		value = strings.TrimPrefix(value, "=")
	}
	return "--" + f.Name + "=" + value
}

// IsEmpty reports whether there are neither flags nor peers.
func (o Options) IsEmpty() bool { return len(o.Flags) == 0 && len(o.Peers) == 0 }

// Has reports whether the options include the named flag.
func (o Options) Has(name string) bool { return len(o.Flags[name]) > 0 }

// Value returns the last value of the named flag, or "".
func (o Options) Value(name string) (value string) {
	for _, word := range o.Flags[name] {
		_, value, _ = strings.Cut(word, "=")
	}
	return value
}

// Clone returns a copy whose flags and peers can be replaced or deleted.
func (o Options) Clone() Options {
	c := Options{Flags: map[string][]string{}, Peers: slices.Clone(o.Peers)}
	maps.Copy(c.Flags, o.Flags)
	return c
}

// Words returns the words of all flags: the password file first, and the rest in the order of their names.
func (o Options) Words() []string {
	const first = "password-file"

	words := slices.Clone(o.Flags[first])
	for _, name := range slices.Sorted(maps.Keys(o.Flags)) {
		if name != first {
			words = append(words, o.Flags[name]...)
		}
	}
	return words
}

// Hidden stands for a password in the result of [Options.Shown].
const Hidden = "(hidden)"

// Shown is like Words, but hides a password, even if the name of its flag has a typo.
func (o Options) Shown() []string {
	o = o.Clone()
	for name := range o.Flags {
		if name == "password" || userinput.Resembles(name, "password") {
			o.Flags[name] = []string{"--" + name + "=" + Hidden}
		}
	}
	return o.Words()
}

// Diff returns a line for each flag and peer that next removes or adds.
func (o Options) Diff(next Options) (lines []string) {
	compare := func(prefix string, from, to []string) {
		for _, word := range from {
			if !slices.Contains(to, word) {
				lines = append(lines, prefix+word)
			}
		}
	}

	compare("remove ", o.Shown(), next.Shown())
	compare("add ", next.Shown(), o.Shown())
	compare("remove peer ", o.Peers, next.Peers)
	compare("add peer ", next.Peers, o.Peers)
	return lines
}
