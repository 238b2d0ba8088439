package check

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

const (
	indent = 20 // the width of the columns for the state and the check
	// width is the length at which details and remedies are wrapped. The text itself stays on the line
	// of its state, so that grep finds both, and a command stays on one line, so that it can be copied.
	width = 100
)

// Write writes the results as text.
func Write(out io.Writer, list []Result) error {
	var b strings.Builder
	for _, r := range escape.Strings(list) {
		state := string(r.State)
		if r.Note && r.State == OK {
			state = "note"
		}
		fmt.Fprintf(&b, "%-8s %-10s %s\n", state, r.Check, r.Text)
		wrap(&b, "   ", r.Detail)
		switch {
		case r.State == OK && !r.Note:
		case r.Fix != "":
			fmt.Fprintf(&b, "%*s-> %s\n", indent, "", r.Fix)
		default:
			wrap(&b, "Remedy: ", r.Remedy)
		}
	}
	_, err := io.WriteString(out, b.String())
	return err
}

// wrap writes a text in indented lines. The prefix precedes the first line, and the others are aligned with it.
func wrap(b *strings.Builder, prefix, text string) {
	line, empty := strings.Repeat(" ", indent)+prefix, true
	for word := range strings.FieldsSeq(text) {
		switch {
		case empty:
		case utf8.RuneCountInString(line+word) >= width:
			b.WriteString(line + "\n")
			line = strings.Repeat(" ", indent+len(prefix))
		default:
			line += " "
		}
		line, empty = line+word, false
	}
	if !empty {
		b.WriteString(line + "\n")
	}
}
