package userinput

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
)

// Choice returns the element of words that equals s, ignoring case. The words must be in lower
// case.
func Choice(s string, words ...string) (string, error) {
	s = strings.ToLower(input.Trim(s))
	if !slices.Contains(words, s) {
		return "", fmt.Errorf("unknown value %q (valid: %s)", s, strings.Join(words, ", "))
	}
	return s, nil
}

// Domain parses the DNS domain for containers. It removes a leading dot.
func Domain(s string) (string, error) {
	if strings.Contains(s, "*") {
		return "", fmt.Errorf("invalid domain %q: a domain cannot be a wildcard", s)
	}
	return input.HostName(strings.TrimPrefix(input.Trim(s), "."))
}
