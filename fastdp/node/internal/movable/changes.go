package movable

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// The order of records decides which host has a workload, but the winning record need not have the
// latest lists. A host may have started its term from an outdated record, because it was restored
// from a backup or was partitioned. Each field of the identity therefore has its own version, and
// the later version of a field survives even if its record loses.

// A version is a time in Unix milliseconds. It exceeds all versions that its writer knew, so the
// clocks decide only between changes that were made without knowledge of each other.
type version = int64

// fields is a JSON object. It preserves the fields of a later release.
type fields map[string]json.RawMessage

func parseFields(object []byte) fields {
	var f fields
	_ = json.Unmarshal(object, &f) // a missing object has no fields
	if f == nil {
		return fields{}
	}
	return f
}

func (f fields) encode() []byte {
	object, _ := json.Marshal(f) // the values are valid JSON
	return object
}

// take copies a field from other, or deletes the field if other lacks it.
func (f fields) take(key string, other fields) {
	if value, present := other[key]; present {
		f[key] = value
	} else {
		delete(f, key)
	}
}

// differences returns the keys whose values differ.
func (f fields) differences(other fields) (keys []string) {
	all := maps.Clone(f)
	maps.Copy(all, other)

	for key := range all {
		if !bytes.Equal(f[key], other[key]) {
			keys = append(keys, key)
		}
	}
	return keys
}

// Encode returns the identity as JSON.
func (i Identity) Encode() string {
	object, _ := json.Marshal(i) // plain values
	return string(object)
}

func (i Identity) fields() fields { return parseFields([]byte(i.Encode())) }

// WithChanges returns i with the changes that have turned base into local. base is a result of
// [Identity.Encode]. The health and the device are always local, because only the workload's host knows them.
func (i Identity) WithChanges(base string, local Identity) Identity {
	merged, changed := i.fields(), local.fields()
	for _, key := range changed.differences(parseFields([]byte(base))) {
		merged.take(key, changed)
	}

	var result Identity
	_ = json.Unmarshal(merged.encode(), &result) // each field comes from an Identity
	result.Health = local.Health
	result.Device = local.Device
	return result
}

// SameInterface reports whether two identities agree in the fields that never change. Unrelated
// workloads can have the same ID, and must not exchange their lists.
func (i Identity) SameInterface(other Identity) bool {
	return i.MAC == other.MAC && i.NetworkID == other.NetworkID && slices.Equal(i.Addresses, other.Addresses)
}

// baseVersion returns the version of the fields that are not in Changed. For a record of release 0.7, it
// is the earliest time that still orders the revisions of one term. That release counts revisions from 0,
// or after a rollback from the time of the last change.
func (r Record) baseVersion() version {
	revision := version(min(r.Revision, endedRevision))
	switch {
	case r.Since != 0:
		return r.Since
	case revision > r.Born:
		return revision
	}
	return r.Born + revision
}

// laterVersions returns the versions of the fields that are later in other than in r.
func (r Record) laterVersions(other Record) map[string]version {
	later := map[string]version{}
	if r.Term == other.Term && r.Born == other.Born {
		for _, key := range r.fields().differences(other.fields()) {
			later[key] = other.baseVersion()
		}
	}
	maps.Copy(later, other.Changed)

	maps.DeleteFunc(later, func(key string, v version) bool { return v <= r.versionOf(key) })
	return later
}

func (r Record) versionOf(key string) version { return max(r.Since, r.Changed[key]) }

func (r Record) nextVersion() version {
	next := max(time.Now().UnixMilli(), r.baseVersion()+1)
	for _, v := range r.Changed {
		next = max(next, v+1)
	}
	return next
}

// nextRevision follows the clock. A counter would repeat its values on a restored host, and the
// other hosts would then ignore that host's changes.
func (r Record) nextRevision() uint64 { return max(r.Revision+1, uint64(r.nextVersion())) }

// withIdentity returns the next revision of a record, with a new version for each changed field.
func (r Record) withIdentity(identity Identity) Record {
	now := r.nextVersion()
	changed := maps.Collect(maps.All(r.Changed))
	for _, key := range identity.fields().differences(r.fields()) {
		changed[key] = now
	}

	r.Since = r.baseVersion()
	r.Revision = r.nextRevision()
	r.Changed = changed
	r.Identity = identity
	return r
}

// join merges two entries with the same ID, and reports whether the result differs from known.
// Either entry may be zero.
func join(known, received entry) (merged entry, news bool) {
	if received.supersedes(known.Record) {
		merged, _ = received.withLaterFields(known)
		return merged, true
	}
	return known.withLaterFields(received)
}

// withLaterFields returns e with the fields that have a later version in other, and reports whether
// there were any.
func (e entry) withLaterFields(other entry) (entry, bool) {
	// Release 0.7 writes no versions, so any field of its records may be the latest.
	if e.Since == 0 || !e.Live() || !other.Live() || !e.SameInterface(other.Identity) {
		return e, false
	}

	later := e.laterVersions(other.Record)
	if len(later) == 0 {
		return e, false
	}

	record := parseFields(e.encoded)
	ours := parseFields(record["identity"])
	theirs := parseFields(parseFields(other.encoded)["identity"])
	changed := maps.Collect(maps.All(e.Changed))
	for key, v := range later {
		ours.take(key, theirs)
		changed[key] = v
	}
	record["identity"] = ours.encode()
	record["changed"], _ = json.Marshal(changed) // plain values

	merged, err := decode(record.encode())
	if err != nil { // the keys are ambiguous, because encoding/json ignores their case
		return e, false
	}
	return merged, true
}
