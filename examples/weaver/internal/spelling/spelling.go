// Package spelling recognizes mistyped names.
package spelling

import "strings"

// maxEdits covers one swapped pair of letters or two other slips.
const maxEdits = 2

// Resembles reports whether typed differs from name only in case and in at most two inserted,
// deleted or replaced bytes.
func Resembles(typed, name string) bool {
	return within(strings.ToLower(typed), strings.ToLower(name), maxEdits)
}

func within(a, b string, edits int) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	if a == "" || b == "" {
		return len(a)+len(b) <= edits
	}
	return edits > 0 && (within(a[1:], b[1:], edits-1) || within(a[1:], b, edits-1) || within(a, b[1:], edits-1))
}
