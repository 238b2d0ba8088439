package accesskey

import (
	"slices"
	"strings"
)

// SuggestsRestriction reports whether the name of an unknown key, in lower case and without our prefix, suggests access
// rules or routes. It tolerates much more than [Resembles], so use it only for keys that cannot belong to another program.
func SuggestsRestriction(name string) bool {
	for word := range strings.FieldsFuncSeq(name, func(c rune) bool { return c < 'a' || c > 'z' }) {
		if slices.Contains(directions, word) {
			return true
		}

		// Each beginning of the word counts, as in "alowform" or "routing".
		for _, stem := range []string{"allow", "deny", "route"} {
			for end := range min(len(word), len(stem)+1) {
				if isSlip(word[:end+1], stem) {
					return true
				}
			}
		}
	}
	return false
}
