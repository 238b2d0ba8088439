// Package escape makes untrusted text safe to display.
//
// Nicknames, DNS names, container IDs and error messages come from other hosts and may contain any
// bytes. The daemon stores and forwards them unchanged; they are escaped only where they are shown,
// so that they cannot control a terminal, forge a line of output or reorder the text around them.
//
// Code that formats output passes each untrusted value through [Line], or a whole struct through
// [Strings]. In addition, every command writes through a [Writer], which also covers text that
// Weave Net has formatted.
//
// Backslashes are not escaped. Escaping is therefore idempotent and layers can be combined, but it
// cannot be reversed: programs that need the exact text should use the JSON output.
package escape

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Line returns s as a single line of visible text. Control characters (including newlines and
// tabs), invisible formatting characters such as bidirectional overrides, and invalid UTF-8 are
// replaced by escape sequences such as \n, \x1b and \u202e.
func Line(s string) string { return escape(s, unsafe) }

// Text is like [Line], but keeps newlines and tabs. Applied to JSON from encoding/json, it returns
// JSON with the same meaning.
func Text(s string) string {
	return escape(s, func(r rune) bool { return r != '\n' && r != '\t' && unsafe(r) })
}

// unsafe reports whether r can change the display of other text, or hide in it.
func unsafe(r rune) bool {
	switch {
	case r <= unicode.MaxASCII:
		return unicode.IsControl(r)
	case r == '\u200c', r == '\u200d': // Persian, Indic scripts and emoji need the zero-width joiners
		return false
	}
	return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp)
}

var shortForms = map[rune]string{'\n': `\n`, '\r': `\r`, '\t': `\t`}

func escape(s string, selected func(rune) bool) string {
	if utf8.ValidString(s) && !strings.ContainsFunc(s, selected) {
		return s
	}
	var b strings.Builder
	for s != "" {
		r, size := utf8.DecodeRuneInString(s)
		switch {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, s[0])
		case !selected(r):
			b.WriteString(s[:size])
		case shortForms[r] != "":
			b.WriteString(shortForms[r])
		case r < ' ':
			fmt.Fprintf(&b, `\x%02x`, r)
		default: // encoding/json leaves these characters as they are, so use the notation of JSON
			for _, unit := range utf16.AppendRune(nil, r) {
				fmt.Fprintf(&b, `\u%04x`, unit)
			}
		}
		s = s[size:]
	}
	return b.String()
}
