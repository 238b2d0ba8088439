package install

import (
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func exampleFlags() *pflag.FlagSet {
	flags := pflag.NewFlagSet("launch", pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.Bool("plugin", false, "")
	flags.String("port", "", "")
	flags.String("password", "", "")
	flags.String("password-file", "", "")
	flags.StringArrayP("listen", "H", nil, "")
	return flags
}

func parse(line string) Options { return ParseOptions(strings.Fields(line), exampleFlags()) }

func TestParseOptions(t *testing.T) {
	for line, want := range map[string]struct{ flags, peers string }{
		"--port 7000 --plugin a":        {"--plugin --port=7000", "a"},
		"--plugin --password-file f":    {"--password-file=f --plugin", ""},
		"-H a -Hb -H=c --listen=d":      {"--listen=a --listen=b --listen=c --listen=d", ""},
		"--password --plugin":           {"--password=--plugin", ""},
		"--prot 7000 --expse --plugin":  {"--expse --plugin --prot=7000", ""},
		"--plugin=false -- --port 7000": {"--plugin=false", "--port 7000"},
		"--port":                        {"--port", ""},
	} {
		o := parse(line)
		require.Equal(t, want.flags, strings.Join(o.Words(), " "), line)
		require.Equal(t, want.peers, strings.Join(o.Peers, " "), line)
	}
}

func TestDiff(t *testing.T) {
	old := parse("--plugin --port 1 --password secret a b")
	next := parse("--port=2 --plugin --password-file f b c")

	require.Equal(t, []string{
		"remove --password=(hidden)", "remove --port=1", "add --password-file=f", "add --port=2", "remove peer a", "add peer c",
	}, old.Diff(next))
	require.Empty(t, old.Diff(old))
	require.Equal(t, []string{"--pasword=(hidden)"}, parse("--pasword secret").Shown())
}

// requireSameMeaning checks that a valid command line means the same after it has been parsed and written again.
func requireSameMeaning(t *testing.T, words []string) {
	o := ParseOptions(words, exampleFlags())

	original, rewritten := exampleFlags(), exampleFlags()
	if original.Parse(words) != nil || strings.Contains(strings.Join(words, " "), "-test.") { // pflag skips those flags
		return
	}
	require.NoError(t, rewritten.Parse(o.Words()), "%q", words)

	require.ElementsMatch(t, original.Args(), o.Peers, "%q", words)
	original.VisitAll(func(f *pflag.Flag) {
		require.Equal(t, f.Value.String(), rewritten.Lookup(f.Name).Value.String(), "%q", words)
	})
}

func TestOptionsKeepTheirMeaning(t *testing.T) {
	vocabulary := strings.Fields("--plugin --plugin=false --port --port=1 --password -H -Hx -H=y --listen -- - a b=c")
	random := rand.New(rand.NewPCG(1, 2))

	for range 2000 {
		var words []string
		for range random.IntN(7) {
			words = append(words, vocabulary[random.IntN(len(vocabulary))])
		}
		requireSameMeaning(t, words)
	}
}

func FuzzOptions(f *testing.F) {
	f.Add("--port 7000 -H a --plugin host2")
	f.Add("-H= -- -ä")
	f.Fuzz(func(t *testing.T, line string) { requireSameMeaning(t, strings.Split(line, " ")) })
}
