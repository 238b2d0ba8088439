package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/boltfile"
)

// attachmentRecord is the stored form of a record, which release 0.9 must be able to read. Where a
// field has the same JSON key as a field of an embedded struct, encoding/json ignores the embedded field.
type attachmentRecord struct {
	ID string `json:"id"`
	workload.Identity
	workload.Device

	Container string           `json:"container,omitempty"`
	Sharers   []nodeext.Sharer `json:"sharers,omitempty"`
	Surplus   []netip.Prefix   `json:"surplus,omitempty"`
	Pending   bool             `json:"pending,omitempty"`

	// Gateway4 is Device.Gateway. The shared gateway is part of the label keptLabel.
	Gateway4 netip.Addr `json:"gateway,omitzero"`
	// MAC without Pod marks an adopted container, so any other workload uses OtherMAC.
	MAC      string `json:"mac,omitempty"`
	OtherMAC string `json:"otherMAC,omitempty"`

	From *allow.List `json:"allowFrom,omitempty"`
	To   *allow.List `json:"allowTo,omitempty"`

	// Releases up to 0.9 wrote the remaining fields. recordOf leaves them out, so they never override a later change.

	// DualStack holds all addresses if any is IPv6. Addresses then has only the IPv4 addresses.
	DualStack []netip.Prefix `json:"dualStack,omitempty"`
	// Pod has three of the labels. The oldest records have no other labels.
	Pod *pod `json:"pod,omitempty"`
	// FullFrom and FullTo hold the whole lists if From and To lack some of their rules.
	FullFrom string `json:"allowFromFull,omitempty"`
	FullTo   string `json:"allowToFull,omitempty"`
}

type pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"`
}

func recordOf(a workload.Record) attachmentRecord {
	r := attachmentRecord{
		ID:        a.ID,
		Identity:  a.Identity,
		Device:    a.Device,
		Container: a.Container,
		Sharers:   a.Sharers,
		Surplus:   a.Surplus,
		Pending:   a.Phase == workload.Pending,
		Gateway4:  a.Gateway,
		From:      a.AllowFrom,
		To:        a.AllowTo,
	}
	r.Labels = storedLabels(a)

	// An adopted container whose pod has been identified is an ordinary pod in the next run.
	_, isPod := a.Labels[nodeext.LabelPodName]
	if a.Adopted && !isPod {
		r.MAC = a.MAC
	} else {
		r.OtherMAC = a.MAC
	}
	return r
}

// attachment reverses recordOf. The file does not say whether the device exists, so the phase assumes that it does.
func (r attachmentRecord) attachment() workload.Record {
	a := workload.Record{
		ID:        r.ID,
		Phase:     workload.Running,
		Identity:  r.Identity,
		Device:    r.Device,
		Container: r.Container,
		Sharers:   r.Sharers,
		Surplus:   r.Surplus,
		Adopted:   r.MAC != "" && r.Pod == nil,
	}
	a.Gateway = r.Gateway4
	a.MAC = cmp.Or(r.MAC, r.OtherMAC)
	a.AllowFrom = loadedList(r.From, r.FullFrom)
	a.AllowTo = loadedList(r.To, r.FullTo)
	loadLabels(&a, r.Labels)

	if r.Pending {
		a.Phase = workload.Pending
	}
	if r.DualStack != nil {
		a.Addresses = r.DualStack
	}
	if r.Pod != nil && a.Labels == nil {
		a.Labels = map[string]string{
			nodeext.LabelPodNamespace: r.Pod.Namespace,
			nodeext.LabelPodName:      r.Pod.Name,
			nodeext.LabelPodUID:       r.Pod.UID,
		}
	}
	return a
}

// loadedList returns the list in the text full. If that text is empty or invalid, the narrower list applies.
func loadedList(narrow *allow.List, full string) *allow.List {
	l, err := allow.Parse(full)
	if err != nil || l == nil {
		return narrow
	}
	return l
}

// SameEncoding reports whether two records differ at most in what the state file does not hold.
func SameEncoding(a, b workload.Record) bool {
	first, errFirst := json.Marshal(recordOf(a))
	second, errSecond := json.Marshal(recordOf(b))
	return errFirst == nil && errSecond == nil && bytes.Equal(first, second)
}

// Attachments returns all stored attachments.
func (s *Store) Attachments() (out []workload.Record, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketAttachments).ForEach(func(id, value []byte) error {
			var a attachmentRecord
			if err := json.Unmarshal(value, &a); err != nil {
				return fmt.Errorf("read state file %s: %w: attachment %q: %w", s.path, boltfile.ErrDamaged, id, err)
			}
			out = append(out, a.attachment())
			return nil
		})
	})
	return out, err
}

// PutAttachments stores attachments. They are on disk when it returns without an error.
func (s *Store) PutAttachments(list ...workload.Record) error {
	return s.update(func(tx *bolt.Tx) error {
		for _, a := range list {
			s.deferred.cancel(tx, bucketAttachments, a.ID)
			value, err := json.Marshal(recordOf(a))
			if err != nil {
				return err
			}
			if err := tx.Bucket(bucketAttachments).Put([]byte(a.ID), value); err != nil {
				return err
			}
		}
		return nil
	})
}

// UpdateAttachments is like PutAttachments, but writes only the records that differ from the state file.
func (s *Store) UpdateAttachments(list []workload.Record) error {
	stored, err := s.Attachments()
	if err != nil {
		return err
	}

	byID := make(map[string]workload.Record, len(stored))
	for _, a := range stored {
		byID[a.ID] = a
	}

	changed := slices.DeleteFunc(slices.Clone(list), func(a workload.Record) bool { return SameEncoding(byID[a.ID], a) })
	if len(changed) == 0 {
		return nil
	}
	return s.PutAttachments(changed...)
}

// DeleteAttachment deletes the record of an attachment.
func (s *Store) DeleteAttachment(id string) error {
	return s.update(func(tx *bolt.Tx) error {
		s.deferred.cancel(tx, bucketAttachments, id)
		return tx.Bucket(bucketAttachments).Delete([]byte(id))
	})
}

// Addresses implements [nodeext.State].
func (s *Store) Addresses() (map[string][]netip.Prefix, error) {
	list, err := s.Attachments()
	byID := map[string][]netip.Prefix{}
	for _, a := range list {
		byID[a.ID] = a.Addresses
	}
	return byID, err
}

// Kept implements [nodeext.State].
func (s *Store) Kept() (ids []string, err error) {
	list, err := s.Attachments()
	for _, a := range list {
		if a.Keep {
			ids = append(ids, a.ID)
		}
	}
	return ids, err
}
