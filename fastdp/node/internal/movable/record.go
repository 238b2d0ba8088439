// Package movable lets workloads move between hosts. A [Directory] replicates their identities, and keeps their
// addresses from being allocated again. A [Mover] is one host's side of a move. docs/protocol/node.md specifies both.
package movable

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// endedLife is how long the record of a detached workload stays. A host that was away for longer brings the
// workload back as it last knew it.
const endedLife = 14 * 24 * time.Hour

// endedRevision exceeds the revisions of all live records, so that no change on a restored host undoes a detach.
const endedRevision = 1 << 52

// A Record says which host has a workload. Its slices and its maps are never modified in place.
type Record struct {
	ID string `json:"id"`
	// Born is when the workload became movable or was last taken by force, in Unix milliseconds. It tells
	// workloads with the same ID apart.
	Born int64 `json:"born"`
	// Lineage lists Born and the latest earlier values that the ID has had, in ascending order. It is empty in a
	// record that release 0.7 has written.
	Lineage []int64 `json:"lineage,omitempty"`
	// Term increases when Host changes, and Revision when that host changes anything else.
	Term     uint64    `json:"term"`
	Revision uint64    `json:"revision"`
	Host     peer.Name `json:"host"`
	Nickname string    `json:"nickname,omitempty"`
	// Ended is when the workload was detached, in Unix milliseconds, or zero.
	Ended int64 `json:"ended,omitempty"`

	// Changed holds the version of each field of Identity that has changed, by JSON key. Since is the
	// version of all other fields, or zero if the versions are unknown.
	Changed map[string]version `json:"changed,omitempty"`
	Since   version            `json:"since,omitempty"`

	Identity `json:"identity,omitzero"`
}

// Live reports whether the record describes a workload that has not been detached.
func (r Record) Live() bool { return r.ID != "" && r.Ended == 0 }

// Place names the host for an operator.
func (r Record) Place() string { return fmt.Sprintf("%s(%s)", r.Host, r.Nickname) }

// supersedes orders the records of one ID in the same way on all hosts. Two hosts can reach the same term in a
// partition. The older workload then wins.
func (r Record) supersedes(other Record) bool {
	return cmp.Or(
		cmp.Compare(r.Term, other.Term),
		cmp.Compare(other.Born, r.Born),
		cmp.Compare(r.Host, other.Host),
		cmp.Compare(r.Revision, other.Revision),
	) > 0
}

// remaining returns how much longer a record that has ended must stay.
func (r Record) remaining() time.Duration {
	return time.Until(time.UnixMilli(r.Ended).Add(endedLife))
}

func (r Record) expired() bool { return !r.Live() && r.remaining() <= 0 }

// An entry is a record with its encoding, which may have fields of a later release.
type entry struct {
	Record
	encoded []byte
}

func decode(data []byte) (entry, error) {
	var r Record
	if err := json.Unmarshal(data, &r); err != nil {
		return entry{}, err
	}
	if r.ID == "" || r.Born == 0 || r.Term == 0 || r.Host == 0 {
		return entry{}, errors.New("missing ID, birth time, term or host")
	}
	invalid := func(p netip.Prefix) bool { return !p.IsValid() }
	if (r.Live() && len(r.Addresses) == 0) || slices.ContainsFunc(r.Addresses, invalid) {
		return entry{}, errors.New("missing address")
	}
	return entry{r, data}, nil
}

// AnyLive reports whether any of the stored records is valid and has not ended.
func AnyLive(stored []json.RawMessage) bool {
	return slices.ContainsFunc(stored, func(data json.RawMessage) bool {
		e, err := decode(data)
		return err == nil && e.Live()
	})
}
