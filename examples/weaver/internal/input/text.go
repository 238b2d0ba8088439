// Package input parses the values that people type into flags, arguments and files. It tolerates
// surrounding quotes, white space and the invisible characters of pasted text. Errors quote the
// value, and callers add the name of the flag or field.
package input

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
)

// Trim removes white space, byte-order marks and one pair of quotes around a value. Some tools pass
// on the quotes that they read in an environment file.
func Trim(s string) string { return input.Trim(s) }

// Text trims a value and rejects it if it contains a control character, such as a newline.
func Text(s string) (string, error) { return input.Text(s) }

// List splits its arguments at commas and white space, and returns the non-empty elements.
func List(lists ...string) (elements []string) { return input.List(lists...) }

// Choice returns the element of words that equals s, ignoring case. The words must be in lower
// case.
func Choice(s string, words ...string) (string, error) {
	s = strings.ToLower(Trim(s))
	if !slices.Contains(words, s) {
		return "", fmt.Errorf("unknown value %q (valid: %s)", s, strings.Join(words, ", "))
	}
	return s, nil
}

// HostName parses a container's DNS name. It removes the leading slash of a Docker container name.
// The first label may be the wildcard "*".
func HostName(s string) (string, error) { return input.HostName(s) }

// DeviceName parses a network interface name by the kernel's rules.
func DeviceName(s string) (string, error) { return input.DeviceName(s) }

// Domain parses the DNS domain for containers. It removes a leading dot.
func Domain(s string) (string, error) {
	if strings.Contains(s, "*") {
		return "", fmt.Errorf("invalid domain %q: a domain cannot be a wildcard", s)
	}
	return HostName(strings.TrimPrefix(Trim(s), "."))
}
