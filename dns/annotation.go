package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// An annotation is an entry that describes the other entries with its origin, owner and address. It
// is replicated like any entry, because Weave Net's format has no room for attributes. Its name lies
// outside every domain, so peers that do not implement annotations never answer with it, and the tilde
// keeps it from replacing the address's PTR record on those peers.
const (
	notReadyName  = "~not-ready.invalid."
	unhealthyName = "~unhealthy.invalid."
	// reversePrefix and reverseSuffix enclose the name that reverse lookups should return.
	reversePrefix, reverseSuffix = "~ptr.", "invalid."
)

// isAnnotation reports whether a lower-case name belongs to an annotation.
func isAnnotation(name string) bool {
	return isHealthName(name) || isReverseName(name)
}

func isHealthName(name string) bool { return name == notReadyName || name == unhealthyName }

func isReverseName(name string) bool {
	return strings.HasPrefix(name, reversePrefix) && strings.HasSuffix(name, "."+reverseSuffix)
}

// Health is the state of the program behind an address. See [Table.SetHealth].
type Health int

const (
	// Healthy is the state of every address until SetHealth is called.
	Healthy Health = iota
	// NotReady means that the program is starting, paused or stopping. Lookups return its address,
	// but do not count it as a healthy alternative to an unhealthy address.
	NotReady
	// Unhealthy means that the program is failing its health check.
	Unhealthy
)

// SetHealth announces the health of the program behind an owner and an address. It applies to all
// entries that this peer has registered, or will register, with that owner and address.
//
// Lookups omit an unhealthy address only while the name has a better address, such as a healthy
// address on a reachable peer. Programs whose health checks call each other by name can therefore
// recover after they have all failed. Weave Net treats every address as healthy.
//
// The setting lasts until the table stops, or until [Table.Unregister] is called for the owner or the
// address without a name. The errors are the same as for [Table.Register].
func (t *Table) SetHealth(owner string, addr netip.Addr, h Health) error {
	name := ""
	switch h {
	case NotReady:
		name = notReadyName
	case Unhealthy:
		name = unhealthyName
	}
	return t.annotate(owner, addr, name, isHealthName)
}

// SetReverse selects the name that [Table.Reverse] returns for addr. It has an effect only while
// this peer has registered the name with the same owner and address. An empty name restores the
// default. The setting ends in the same way as a [Table.SetHealth] setting. Weave Net ignores it.
func (t *Table) SetReverse(owner string, addr netip.Addr, name string) error {
	if name != "" {
		name = reversePrefix + lower(fqdn(name)) + reverseSuffix
	}
	return t.annotate(owner, addr, name, isReverseName)
}

// annotate replaces the annotation of one kind for an owner and an address. It adds the annotation
// called name, unless name is empty, and then removes all other annotations for which sameKind
// returns true. It sends nothing if nothing changes.
func (t *Table) annotate(owner string, addr netip.Addr, name string, sameKind func(string) bool) error {
	addr = addr.Unmap()
	t.mu.RLock()
	current := t.recs.annotation(key{origin: t.self, owner: owner, addr: addr}, sameKind)
	t.mu.RUnlock()
	if name == current {
		return nil
	}
	if name != "" {
		if err := t.add(name, owner, addr); err != nil {
			return fmt.Errorf("dns: annotate %v: %w", addr, err)
		}
	}
	t.remove(Match{Addr: addr}, func(k key) bool { return k.owner == owner && k.addr == addr && sameKind(k.name) && k.name != name })
	return nil
}

// annotation returns the name of the live annotation of a kind that describes an entry, or "".
func (r *records) annotation(of key, kind func(string) bool) string {
	for _, rec := range slices.Backward(r.annotationsOf(of.addr)) {
		if rec.Origin == of.origin && rec.Owner == of.owner && kind(rec.key.name) {
			return rec.key.name
		}
	}
	return ""
}

// annotationsOf returns the last live records of an address, which include all of its annotations. Those sort
// after host names and wildcards, and notReadyName is the first of them.
func (r *records) annotationsOf(addr netip.Addr) []*record {
	recs := r.addrs[addr]
	start := len(recs)
	for start > 0 && recs[start-1].key.name >= notReadyName {
		start--
	}
	return recs[start:]
}

// updateHealth sets the health of the records that an annotation describes, after the annotation has been added
// or removed. Lookups read the health of every address of a name, so they should not have to search for it.
func (r *records) updateHealth(annotation key) {
	health := r.health(annotation)
	for _, rec := range r.addrs[annotation.addr] {
		if rec.Origin == annotation.origin && rec.Owner == annotation.owner {
			rec.health = health
		}
	}
}

// health returns the health that the annotations give to an entry.
func (r *records) health(of key) Health {
	switch r.annotation(of, isHealthName) {
	case notReadyName:
		return NotReady
	case unhealthyName:
		return Unhealthy
	}
	return Healthy
}

// withoutAnnotations removes the annotations from a list, in place. Callers of the package never see them.
func withoutAnnotations(entries []Entry) []Entry {
	return slices.DeleteFunc(entries, func(e Entry) bool { return isAnnotation(lower(e.Hostname)) })
}
