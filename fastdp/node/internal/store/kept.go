package store

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/netip"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// bucketMovables maps an ID to a record of package movable.
var bucketMovables = []byte("movables")

// keptLabel is the label under which a record stores the fields of a kept workload. Release 0.9
// looks for these fields only there.
const keptLabel = "overweave.internal/kept"

// kept is the value of keptLabel.
type kept struct {
	workload.Lifetime

	DefaultRoute  bool         `json:"defaultRoute,omitempty"`
	SharedGateway netip.Prefix `json:"sharedGateway,omitzero"`
	Incoming      bool         `json:"incoming,omitempty"`
	// Left stands for the phases Closed and Departed.
	Left bool `json:"left,omitempty"`
}

// storedLabels returns the labels of a record, with keptLabel among them if the workload is kept. It
// drops a label of the caller that has the same key.
func storedLabels(a workload.Record) map[string]string {
	stored := maps.Collect(maps.All(a.Labels))
	delete(stored, keptLabel)
	if !a.Keep {
		return stored
	}

	value, _ := json.Marshal(kept{ // plain values
		Lifetime:      a.Lifetime,
		DefaultRoute:  a.DefaultRoute,
		SharedGateway: a.SharedGateway,
		Incoming:      a.Phase == workload.Incoming,
		Left:          a.Phase == workload.Closed || a.Phase == workload.Departed,
	})
	stored[keptLabel] = string(value)
	return stored
}

// loadLabels reverses storedLabels.
func loadLabels(a *workload.Record, stored map[string]string) {
	a.Labels = maps.Clone(stored)
	delete(a.Labels, keptLabel)
	if len(a.Labels) == 0 {
		a.Labels = nil
	}

	var k kept
	_ = json.Unmarshal([]byte(stored[keptLabel]), &k) // most records lack the label
	a.Lifetime = k.Lifetime
	a.DefaultRoute = a.DefaultRoute || k.DefaultRoute
	a.SharedGateway = k.SharedGateway

	switch {
	case k.Incoming:
		a.Phase = workload.Incoming
	case k.Left:
		a.Phase = workload.Closed
	}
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
