package store

import (
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// When the peer name changes, state moves between the node's files and the file of former peers.
// Each move writes the destination before it clears the source, and can be repeated. After a
// crash, the next start therefore completes the move or reverses it, depending on its name.

// Declared returns the IDs of the peer's kept workloads, its manual DNS names, and its routes.
func (p FormerPeer) Declared() (list []string) {
	for _, id := range slices.Sorted(maps.Keys(p.Attachments)) {
		if p.Attachment(id).Keep {
			list = append(list, id)
		}
	}

	for _, n := range p.Names {
		if n.IsManual() {
			list = append(list, n.Name)
		}
	}

	var routes []struct{ Prefix netip.Prefix }
	_ = json.Unmarshal([]byte(p.Records[KeyRoutes]), &routes) // most hosts have no such record
	for _, r := range routes {
		list = append(list, "the route "+r.Prefix.String())
	}
	return list
}

// Attachment returns the peer's attachment with an ID, or the zero Record.
func (p FormerPeer) Attachment(id string) workload.Record {
	r := p.Attachments[id]
	r.Labels = maps.Clone(r.Labels) // decoding modifies them
	return r.attachment()
}

// KeptAddresses returns the peer's allocations for those current attachments that are kept.
func (p FormerPeer) KeptAddresses(current []workload.Record) (list []ipam.Holding) {
	if p.Complete { // the current attachments are other workloads, even if they have the same IDs
		return nil
	}

	kept := map[string]bool{}
	for _, att := range current {
		kept[att.ID] = att.Keep && !att.Movable() // the cluster reserves the addresses of a movable workload
	}

	list = slices.Concat(p.Allocations[nodeext.AllocationsFile].Holdings, p.Allocations[nodeext.Allocations6File].Holdings)
	return slices.DeleteFunc(list, func(h ipam.Holding) bool { return !kept[h.Owner] })
}

// SetAsideKey saves the identity key of the stored peer. Call it before [Store.SetName] changes
// the name.
func (s *Store) SetAsideKey() error {
	p, err := s.FormerPeer(s.Name())
	if err != nil || p.Name == 0 {
		return err
	}

	s.copyRecords(p, keyIdentity)
	return s.putFormerPeer(p)
}

// SetAside saves the stored peer's identity, workloads, DNS records, host addresses and routes. Call it
// before [Store.StartOver].
func (s *Store) SetAside() error {
	p, err := s.FormerPeer(s.Name())
	if err != nil || p.Name == 0 {
		return err
	}

	errFlush := s.Flush()
	attachments, errAttachments := s.Attachments()
	names, errNames := s.Names()
	if err := errors.Join(errFlush, errAttachments, errNames); err != nil {
		return err
	}

	p.Complete = true
	s.copyRecords(p, keyIdentity, string(keyShortID), KeyExposures, KeyExposures6, KeyManualNames, KeyRoutes, KeyRestrictions)
	for _, att := range attachments {
		if att.Phase.Exists() { // a workload that has left belongs to another host
			p.Attachments[att.ID] = recordOf(att)
		}
	}
	for _, n := range names {
		if !slices.Contains(p.Names, n) {
			p.Names = append(p.Names, n)
		}
	}
	return s.putFormerPeer(p)
}

// copyRecords adds records of the state file to p. It leaves the records that p has, because an
// interrupted attempt may have cleared the originals.
func (s *Store) copyRecords(p FormerPeer, keys ...string) {
	for _, key := range keys {
		if value := s.text([]byte(key)); value != "" && p.Records[key] == "" {
			p.Records[key] = value
		}
	}
}

// BringBack returns the state that was set aside for the stored peer to the state file. An
// attachment stays aside while another attachment has its ID. That happens in a state file that
// release 0.7 or earlier has used under the name in the meantime.
func (s *Store) BringBack() error {
	p, err := s.FormerPeer(s.Name())
	if err != nil || p.isEmpty() {
		return err
	}

	for _, n := range p.Names {
		if err := s.PutNames(n); err != nil {
			return err
		}
	}

	rest := FormerPeer{Name: p.Name, Attachments: map[string]attachmentRecord{}, Allocations: p.Allocations}
	err = s.update(func(tx *bolt.Tx) (err error) {
		for key, value := range p.Records {
			err = errors.Join(err, tx.Bucket(bucketMeta).Put([]byte(key), []byte(value)))
		}

		attachments := tx.Bucket(bucketAttachments)
		for id, record := range p.Attachments {
			value, _ := json.Marshal(record) // it has just been decoded
			current := attachments.Get([]byte(id))
			if current == nil {
				err = errors.Join(err, attachments.Put([]byte(id), value))
			} else if p.Attachment(id).Keep && !slices.Equal(current, value) {
				rest.Attachments[id] = record
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	return s.putFormerPeer(rest)
}

// SwitchAllocations prepares the named file of an allocator for the stored peer. It sets the
// contents aside if they belong to another peer, and brings back the contents that the stored peer
// had. The file must not be open.
func (s *Store) SwitchAllocations(name string) (err error) {
	if s == nil {
		return nil
	}

	file, err := ipam.OpenStore(s.sibling(name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	own, err := s.FormerPeer(s.Name())
	if err != nil {
		return err
	}
	owner, err := s.setAsideAllocations(name, file)
	saved, wasAside := own.Allocations[name]
	if err != nil || !wasAside {
		return err
	}

	if owner != own.Name { // otherwise the file is at least as recent as the copy
		if err := s.restoreAllocations(file, saved); err != nil {
			return err
		}
	}
	delete(own.Allocations, name)
	return s.putFormerPeer(own)
}

// setAsideAllocations copies an allocator's file, unless it is empty or belongs to the stored peer.
// It returns the peer to which the file belongs, or zero.
func (s *Store) setAsideAllocations(name string, file ipam.Store) (owner peer.Name, err error) {
	saved, err := file.Load()
	if err != nil {
		return 0, err
	}

	if name == nodeext.Allocations6File {
		owner, _ = peer.FromBytes(saved.State) // the state of that allocator is its peer name, or empty
	} else {
		owner, _, err = saved.Origin()
	}
	if err != nil || owner == 0 || owner == s.Name() {
		return owner, err
	}

	p, err := s.FormerPeer(owner)
	if err != nil {
		return 0, err
	}
	p.Allocations[name] = saved
	return owner, s.putFormerPeer(p)
}

// restoreAllocations replaces the contents of an allocator's file. It omits the addresses of
// workloads that were detached under another peer name, because nothing would free them.
func (s *Store) restoreAllocations(file ipam.Store, saved ipam.Saved) error {
	attached, err := s.Addresses()
	if err != nil {
		return err
	}

	holdings := slices.DeleteFunc(saved.Holdings, func(h ipam.Holding) bool {
		_, known := attached[h.Owner]
		kind := overlayip.ParseOwner(h.Owner).Kind
		return !known && (kind == overlayip.Container || kind == overlayip.Sandbox)
	})
	return s.Watch(file).Commit(ipam.Change{Reset: true, State: saved.State, Put: holdings})
}
