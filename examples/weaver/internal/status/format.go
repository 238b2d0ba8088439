package status

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/mesh/peer"
)

// field returns a line with a right-aligned label.
func field(label string, value any) string {
	return fmt.Sprintf("%15s: %s\n", label, OneLine(fmt.Sprint(value)))
}

func enabled(on bool) string {
	if on {
		return "enabled"
	}
	return "disabled"
}

func named(n peer.Name, nickname string) string {
	if nickname == "" {
		return n.String()
	}
	return fmt.Sprintf("%s(%s)", n, escape.Line(nickname))
}

func listOrNone[T fmt.Stringer](list []T) string {
	if len(list) == 0 {
		return "none"
	}
	texts := make([]string, len(list))
	for i, v := range list {
		texts[i] = v.String()
	}
	return strings.Join(texts, ", ")
}

// OneLine formats a message as a single line that is safe to display. It separates the lines of
// joined errors with semicolons and escapes all other control characters.
func OneLine(text string) string { return escape.Line(strings.ReplaceAll(text, "\n", "; ")) }

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}
