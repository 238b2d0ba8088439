package store

import (
	"bytes"
	"encoding/json"

	bolt "go.etcd.io/bbolt"
)

// bucketParkedAnswers maps the port of a parked workload to the DNS answers in its cache. It may have
// ports whose workloads are gone.
var bucketParkedAnswers = []byte("parked-answers")

// ParkedAnswers returns the stored answers of the parked workloads, by port.
func (s *Store) ParkedAnswers() (map[string]json.RawMessage, error) {
	byPort := map[string]json.RawMessage{}
	err := s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketParkedAnswers).ForEach(func(port, value []byte) error {
			byPort[string(port)] = bytes.Clone(value)
			return nil
		})
	})
	return byPort, err
}

// PutParkedAnswersLater is like [Store.SetLater] for the answers of one parked workload.
func (s *Store) PutParkedAnswersLater(port string, answers any) {
	if s != nil {
		s.deferred.put(bucketParkedAnswers, port, answers)
	}
}

// DeleteParkedAnswersLater deletes such answers in the background.
func (s *Store) DeleteParkedAnswersLater(port string) {
	if s != nil {
		s.deferred.set(bucketParkedAnswers, port, nil)
	}
}

// ClearParkedAnswers deletes the answers of all parked workloads.
func (s *Store) ClearParkedAnswers() error {
	return s.update(func(tx *bolt.Tx) error {
		if err := tx.DeleteBucket(bucketParkedAnswers); err != nil {
			return err
		}
		return createBuckets(tx)
	})
}
