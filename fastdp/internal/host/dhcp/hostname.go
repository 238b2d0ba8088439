package dhcp

import (
	"slices"
	"strings"
)

// HostName chooses the host name for a guest with an ID and some DNS names. The result is the first
// label of a DNS name, preferably the label that equals the ID, because guests may share their other
// names. Without a suitable DNS name, the result is the ID, or "" if that is no valid host name.
func HostName(id string, names []string) string {
	var labels []string
	for _, name := range names {
		label, _, _ := strings.Cut(strings.ToLower(name), ".")
		if isHostName(label) {
			labels = append(labels, label)
		}
	}
	id = strings.ToLower(id)
	switch {
	case len(labels) > 0 && !slices.Contains(labels, id):
		return labels[0]
	case isHostName(id):
		return id
	}
	return ""
}

// isHostName reports whether a lower-case label is valid in a host name (RFC 1123, section 2.1).
func isHostName(label string) bool {
	const maxLabel, characters = 63, "abcdefghijklmnopqrstuvwxyz0123456789-"
	if label == "" || len(label) > maxLabel {
		return false
	}
	return strings.Trim(label, characters) == "" && strings.Trim(label, "-") == label
}
