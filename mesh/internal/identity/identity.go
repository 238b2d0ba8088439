// Package identity decides which of two running peers with the same name is the original, and
// remembers such conflicts. It does no I/O and has no clock. The protocol is described in section 14
// of docs/protocol/weavenet-mesh.md.
package identity

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// An Instance is one process that uses a peer name.
type Instance struct {
	UID      peer.UID
	Nickname string
	Address  string
	// Started and Joined are Unix times in nanoseconds, by the instance's own clock. Started is zero if
	// the instance runs Weave Net. Joined is the time of the first connection,
	// or zero if there has not been a connection yet.
	Started, Joined int64
}

// Outranks reports whether a has a better claim to the name than b. An instance that has joined the
// mesh outranks an instance that has not, whatever their clocks say, so a newly started copy never
// displaces a connected peer. After that, the earlier time wins.
//
// All peers compare the same numbers, so they agree even if clocks are wrong. An instance of unknown
// rank neither outranks nor is outranked.
func (a Instance) Outranks(b Instance) bool {
	switch {
	case a.Started == 0 || b.Started == 0:
		return false
	case (a.Joined == 0) != (b.Joined == 0):
		return a.Joined != 0
	}
	return cmp.Or(cmp.Compare(a.Joined, b.Joined), cmp.Compare(a.Started, b.Started), cmp.Compare(a.UID, b.UID)) < 0
}

// A Conflict names two running instances with the same peer name.
type Conflict struct {
	Name                peer.Name
	Original, Duplicate Instance
}

// Judge decides between an instance that is part of the mesh and an instance that wants to connect.
func Judge(name peer.Name, incumbent, newcomer Instance) Conflict {
	if newcomer.Outranks(incumbent) {
		return Conflict{name, newcomer, incumbent}
	}
	return Conflict{name, incumbent, newcomer}
}

// newcomerPeriod is how long after joining an instance still gives way to an instance of unknown rank.
// It covers a copy that Weave Net accepted just before another peer noticed the conflict.
const newcomerPeriod = time.Minute

// Evicts reports whether self has to leave the mesh because of c. The verdict may rest on an outdated
// rank, so it is checked against the current rank. A rank only ever improves, which guarantees that
// the two instances never both leave.
func (c Conflict) Evicts(name peer.Name, self Instance, now time.Time) bool {
	switch {
	case c.Name != name || c.Duplicate.UID != self.UID:
		return false
	case c.Original.Started == 0:
		return self.Joined == 0 || now.Sub(time.Unix(0, self.Joined)) < newcomerPeriod
	}
	return c.Original.Outranks(self)
}

const (
	// MaxConflicts is how many conflicts a Log holds.
	MaxConflicts = 16
	// Retention is how long a conflict is listed after it was last reported. It is longer than the
	// longest retry interval, so a copy that keeps dialling stays listed.
	Retention = 10 * time.Minute
)

// A Record is a conflict and the time it was last reported.
type Record struct {
	Conflict
	Last time.Time
}

// A Log holds recent conflicts. The zero value is empty. It is not safe for concurrent use.
type Log struct{ records []Record }

// Add records a conflict and reports whether it is new.
func (l *Log) Add(c Conflict, now time.Time) (isNew bool) {
	l.records = l.Recent(now)
	n := len(l.records)
	l.records = slices.DeleteFunc(l.records, func(r Record) bool { return r.Name == c.Name && r.Duplicate.UID == c.Duplicate.UID })
	isNew = len(l.records) == n
	l.records = slices.Insert(l.records[:min(len(l.records), MaxConflicts-1)], 0, Record{c, now})
	return isNew
}

// Recent returns the conflicts that have not expired, newest first.
func (l *Log) Recent(now time.Time) []Record {
	return slices.DeleteFunc(slices.Clone(l.records), func(r Record) bool { return now.Sub(r.Last) > Retention })
}
