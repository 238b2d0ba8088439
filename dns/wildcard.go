package dns

import "strings"

const (
	wildcardLabel = "*."

	// storedWildcardLabel replaces wildcardLabel in the table and on the wire. Peers that do not
	// implement wildcards treat such an entry as an ordinary name, and they answer a reverse lookup
	// with the first name of the address in byte order. An asterisk would sort before the
	// container's real name and replace its PTR record on those peers; a tilde sorts after it.
	storedWildcardLabel = "~*."
)

// storedName returns the form of name that is stored and gossiped.
func storedName(name string) string {
	if strings.HasPrefix(name, wildcardLabel) {
		return "~" + name
	}
	return name
}

// publicName reverses storedName.
func publicName(name string) string {
	if strings.HasPrefix(name, storedWildcardLabel) {
		return name[1:]
	}
	return name
}

// public returns e as callers of the package see it.
func (e Entry) public() Entry {
	e.Hostname = publicName(e.Hostname)
	return e
}

func isWildcard(name string) bool { return strings.HasPrefix(publicName(name), wildcardLabel) }

// find returns the node that answers for a lower-case name, or nil. If the name does not exist,
// only the wildcard directly below its closest existing ancestor applies (RFC 4592, section 3.3.1).
func (r *records) find(name string) *node {
	if n := r.names[name]; n != nil || !within(name, r.domain) {
		return n
	}
	for name != r.domain {
		name = parent(name)
		if n := r.names[wildcardLabel+name]; n != nil || r.names[name] != nil {
			return n
		}
	}
	return nil
}
