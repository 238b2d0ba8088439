// Package accesskey recognizes misspelled and misplaced keys for access rules. Runtimes pass many keys that are meant for
// other programs, so an entrance cannot refuse all unknown keys. But if it ignored a key that was meant as a list of
// rules, it would leave the workload open.
package accesskey

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode"
)

// Check returns an error for the first key, in sorted order, that resembles a key for access rules and is not valid. kind
// says what the keys are, such as "label". remedy names the valid spelling.
func Check(kind string, keys iter.Seq[string], remedy string, valid ...string) error {
	for _, key := range slices.Sorted(keys) {
		if Resembles(key) && !slices.Contains(valid, key) {
			return fmt.Errorf("unknown %s %.100q would leave the container unrestricted; %s", kind, key, remedy)
		}
	}
	return nil
}

// directions are the words that may follow "allow" or "allowed".
var directions = []string{"to", "from", "in", "out", "inbound", "outbound", "ingress", "egress"}

// Resembles reports whether a key is the key of a list at any entrance, or nearly so. It ignores letter case and
// punctuation, and tolerates one typing error. A key with another program's prefix never matches.
func Resembles(key string) bool {
	if exemption, _ := ResemblesExemption(key); exemption {
		return false
	}

	word := letters(key)
	if strings.HasPrefix(word, "overweaveallow") {
		return true
	}
	for i := range min(len(word), maxPrefix) {
		prefix, rest := word[:i], word[i:]
		if prefix == "" && namesList(rest) || isOurs(prefix) && (namesList(rest) || rest == "allow" || rest == "allowlist") {
			return true
		}
	}
	return false
}

// ResemblesExemption is like [Resembles] for the keys that exempt a workload from the address guard. prefixed says
// whether the key starts with our name.
func ResemblesExemption(key string) (resembles, prefixed bool) {
	word := letters(key)
	for i := range min(len(word), maxPrefix) {
		prefix, rest := word[:i], word[i:]
		if (prefix == "" || isOurs(prefix)) && namesExemption(rest) {
			return true, prefix != ""
		}
	}
	return false, false
}

func namesExemption(word string) bool {
	if strings.HasSuffix(word, "routes") || strings.HasSuffix(word, "route") { // another setting
		return false
	}
	return isSlip(word, "router") || isSlip(word, "allowaddress") || isSlip(word, "allowaddresses") || isSlip(word, "allowedaddresses")
}

// maxPrefix limits the part of a key that may hold our name.
const maxPrefix = 32

// letters returns the letters and digits of a key, in lower case.
func letters(key string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return unicode.ToLower(c)
		}
		return -1
	}, key)
}

func isOurs(prefix string) bool {
	return strings.Contains(prefix, "weave") || isSlip(prefix, "weave") || isSlip(prefix, "overweave")
}

func namesList(word string) bool {
	return isSlip(word, "allowto") || isSlip(word, "allowfrom") ||
		slices.ContainsFunc(directions, func(d string) bool { return word == "allow"+d || word == "allowed"+d })
}

// isSlip reports whether typed differs from word in at most one inserted, deleted or replaced letter, or one swapped pair.
func isSlip(typed, word string) bool {
	for typed != "" && word != "" && typed[0] == word[0] {
		typed, word = typed[1:], word[1:]
	}
	if typed == "" || word == "" {
		return len(typed)+len(word) <= 1
	}
	swapped := len(word) > 1 && typed == word[1:2]+word[:1]+word[2:]
	return swapped || typed[1:] == word || typed == word[1:] || typed[1:] == word[1:]
}
