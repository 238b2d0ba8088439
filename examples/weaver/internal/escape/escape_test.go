package escape

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

var examples = map[string]string{
	"web-1":                    "web-1",
	`C:\data`:                  `C:\data`,
	"büro 東京 می\u200cخواهم":    "büro 東京 می\u200cخواهم",
	"\ufffd":                   "\ufffd",
	"a\nb\r\tc":                `a\nb\r\tc`,
	"\x1b]0;title\a\x00":       `\x1b]0;title\x07\x00`,
	"\x7f\u009b2J\u0085":       `\u007f\u009b2J\u0085`,
	"\u202egpj.exe\u2066":      `\u202egpj.exe\u2066`,
	"\u2028\u200b\U000e0041":   `\u2028\u200b\udb40\udc41`,
	"\x9b2J\xff\xe2\x80":       `\x9b2J\xff\xe2\x80`,
	"\xe2\xe2\x80\xae\xf0\x9f": `\xe2\u202e\xf0\x9f`,
}

func TestLine(t *testing.T) {
	for text, want := range examples {
		require.Equal(t, want, Line(text))
	}
	require.Equal(t, "a\tb\\r\n", Text("a\tb\r\n"))
}

func TestStrings(t *testing.T) {
	type kind string
	type node struct {
		Kind  kind
		Names []string
		Addr  netip.Addr
		Next  *node
	}
	build := func(text string) node {
		return node{kind(text), []string{text}, netip.MustParseAddr("10.0.0.1"), &node{Names: []string{text}}}
	}
	original := build("a\nb")
	require.Equal(t, build(`a\nb`), Strings(original))
	require.Equal(t, build("a\nb"), original)
}

func FuzzEscape(f *testing.F) {
	for text := range examples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		line := Line(text)
		require.True(t, utf8.ValidString(line))
		require.False(t, strings.ContainsFunc(line, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control) }))
		require.Equal(t, line, Line(line), "escaping is idempotent")

		var out strings.Builder
		w := NewWriter(&out)
		for i := range len(text) {
			_, err := w.Write([]byte{text[i]})
			require.NoError(t, err)
		}
		require.NoError(t, w.Flush())
		require.Equal(t, Text(text), out.String(), "the size of writes does not matter")

		encoded, err := json.Marshal(text)
		require.NoError(t, err)
		var want, got string
		require.NoError(t, json.Unmarshal(encoded, &want))
		require.NoError(t, json.Unmarshal([]byte(Text(string(encoded))), &got))
		require.Equal(t, want, got, "JSON keeps its meaning")
	})
}
