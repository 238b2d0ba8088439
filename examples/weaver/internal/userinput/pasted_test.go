package userinput

import (
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"
)

// pastedLines maps a command line to its error, or to "" if it is valid.
var pastedLines = map[string]string{
	"--nickname Zoë’s\u00a0laptop–2 --expose a\u00a0b": "",
	"--password “hunter2” --password=–hunter2":         "",
	"--password -hunter2\u2013":                        "",

	"host2\u00a0--min-security pake":            "a no-break space (U+00A0) hides the flag",
	"--password hunter2\u202f--expose":          "a no-break space (U+202F) hides the flag",
	"--nickname=a\u2003–expose":                 "an unusual space (U+2003) hides the flag",
	"\u200b--expose":                            "an invisible character (U+200B) hides the flag",
	"--password\u00a0hunter2":                   "the name of a flag contains a no-break space",
	"--min\u2011security pake":                  "the name of a flag contains a typographic dash (U+2011)",
	"–min-security pake":                        "a typographic dash (U+2013) does not start a flag",
	"--password hunter2 −−expose":               "a typographic dash (U+2212) does not start a flag",
	"“--expose --ipv6”":                         "a typographic quote (U+201C) does not quote",
	"--password=hunter2 --db-prefix=„/my data“": "a typographic quote (U+201E) does not quote",
}

func TestCheckWords(t *testing.T) {
	for line, want := range pastedLines {
		err := CheckWords(strings.Split(line, " "))
		if want == "" {
			require.NoError(t, err, "%q", line)
			continue
		}
		require.ErrorContains(t, err, want, "%q", line)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestCheckPeers(t *testing.T) {
	for _, word := range []string{"a\u00a0b", "\ufeffa,\u200bb\u200e", "bücher.example", "[fd00::1]:6783"} {
		require.NoError(t, CheckPeers(word), "%q", word)
	}
	for _, word := range []string{"host\u20112", "ho\u00adst", "10.0.\u200b0.1", "b”"} {
		require.ErrorContains(t, CheckPeers(word), "cannot be part of a peer's address", "%q", word)
	}
}

// TestNoSeparatorHidesAFlag tries every character at which input.List splits a word, unless systemd does too.
func TestNoSeparatorHidesAFlag(t *testing.T) {
	for r := range rune(unicode.MaxRune) {
		isSeparator := unicode.IsSpace(r) || unicode.Is(unicode.Cf, r)
		if isSeparator && !strings.ContainsRune(" \t\r\n", r) {
			require.Error(t, CheckPeers("host"+string(r)+"--expose"), "%U", r)
		}
	}
}

// FuzzCheckWords checks that no preceding words conceal a hidden flag, and that printable ASCII is never blamed.
func FuzzCheckWords(f *testing.F) {
	for line := range pastedLines {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		require.Error(t, CheckWords(strings.Split(line+"\u00a0--expose", " ")))

		if !strings.ContainsFunc(line, func(r rune) bool { return r < ' ' || r > '~' }) {
			require.NoError(t, CheckWords(strings.Split(line, " ")))
		}
	})
}
