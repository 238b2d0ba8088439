package state

import (
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/overweave/overweave/internal/format/identityrecord"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// checkIdentity makes sure that the router will find the name of the previous run, if there was such a run.
// Addresses belong to a name, so a peer with a new name could not use them any more.
func (s *State) checkIdentity(dir string, log *slog.Logger) error {
	data, err := s.records.Load(record.Identity)
	if err != nil {
		return err
	}

	// The router checks the record too, but cannot name the file.
	if data != nil {
		if _, err := identityrecord.Parse(data); err != nil {
			path := filepath.Join(dir, recordsDir, string(record.Identity))
			return fmt.Errorf("%s is damaged: %w; restore it from a backup, or delete it to get a new identity key", path, err)
		}
		return nil
	}

	name, err := s.ownerOfAddresses(dir)
	if err != nil || name == 0 {
		return explainAllocations(err)
	}

	log.Warn("identity record missing, using the peer name of the stored addresses", "peer", name, "dir", dir)
	return s.records.Save(record.Identity, identityrecord.Identity{Name: name}.Encode())
}

// ownerOfAddresses returns the peer name in the allocators' files, or zero if both files are empty.
func (s *State) ownerOfAddresses(dir string) (peer.Name, error) {
	saved, err := s.Addresses.Load()
	if err != nil {
		return 0, err
	}
	name, _, err := saved.Origin()
	if err != nil {
		return 0, fmt.Errorf("%s: %w", filepath.Join(dir, addressesFile), err)
	}
	if name != 0 {
		return name, nil
	}

	// The state of a BlockAllocator is only its peer's name.
	saved, err = s.Addresses6.Load()
	if err != nil || saved.State == nil {
		return 0, err
	}
	if name, err = peer.FromBytes(saved.State); err != nil {
		return 0, fmt.Errorf("%s: %w: %w", filepath.Join(dir, addresses6File), ipam.ErrCorrupt, err)
	}
	return name, nil
}
