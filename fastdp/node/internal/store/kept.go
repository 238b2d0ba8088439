package store

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/netip"

	bolt "go.etcd.io/bbolt"
)

// bucketMovables maps an ID to a record of package movable.
var bucketMovables = []byte("movables")

// keptLabel is the label under which a record stores its Kept. Release 0.6 drops unknown fields when it rewrites a
// record, but preserves the labels.
const keptLabel = "overweave.internal/kept"

// Kept holds the fields of an attachment that outlasts its interface. It is zero for any other attachment.
type Kept struct {
	Keep bool `json:"keep"`
	// DefaultRoute says that the workload had default routes on its previous host.
	DefaultRoute bool `json:"defaultRoute,omitempty"`
	// SharedGateway is the address at which any host serves the workload as gateway and resolver, or zero.
	SharedGateway netip.Prefix `json:"sharedGateway,omitzero"`
	// Born is as in the cluster's record of a movable workload, and zero for any other workload.
	Born int64 `json:"born,omitempty"`
	// Base is the encoded identity of a movable workload when it last agreed with the cluster's
	// record. If the two differ, Base shows which of them has changed.
	Base string `json:"base,omitempty"`
	// Incoming says that the workload is still on another host.
	Incoming bool `json:"incoming,omitempty"`
	// RulesLost says that the record has no access rules, although the workload's port was found with
	// some. Unlike the port, this flag outlasts a reboot.
	RulesLost bool `json:"rulesLost,omitempty"`
}

// Movable reports whether the workload's identity belongs to the cluster.
func (k Kept) Movable() bool { return k.Born != 0 }

// storedLabels returns the labels with k among them. It drops a label of the caller that has the same key.
func storedLabels(labels map[string]string, k Kept) map[string]string {
	stored := maps.Collect(maps.All(labels))
	delete(stored, keptLabel)
	if k.Keep {
		value, _ := json.Marshal(k) // plain values
		stored[keptLabel] = string(value)
	}
	return stored
}

// loadedLabels reverses storedLabels. It modifies its argument.
func loadedLabels(stored map[string]string) (labels map[string]string, k Kept) {
	_ = json.Unmarshal([]byte(stored[keptLabel]), &k) // most attachments lack the label
	delete(stored, keptLabel)
	if len(stored) == 0 {
		return nil, k
	}
	return stored, k
}

// Movables returns the stored records of the cluster's movable workloads.
func (s *Store) Movables() (list []json.RawMessage, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketMovables).ForEach(func(_, value []byte) error {
			list = append(list, bytes.Clone(value))
			return nil
		})
	})
	return list, err
}

// PutMovableLater is like [Store.SetLater] for the record of a movable workload.
func (s *Store) PutMovableLater(id string, record json.RawMessage) {
	if s != nil {
		s.deferred.set(bucketMovables, id, record)
	}
}

// DeleteMovableLater deletes such a record in the background.
func (s *Store) DeleteMovableLater(id string) { s.PutMovableLater(id, nil) }
