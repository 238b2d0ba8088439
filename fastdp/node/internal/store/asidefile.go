package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// maxFormerPeers bounds the file on a host that gets a new name at each start, and in an image
// that is built from its predecessor again and again.
const maxFormerPeers = 8

// A FormerPeer is the state that this host has set aside, because it belongs to another peer name.
type FormerPeer struct {
	Name peer.Name `json:"name"`
	// Complete is true if the workloads were set aside too, and false if the new peer has them.
	Complete bool `json:"complete,omitempty"`

	Records     map[string]string           `json:"records,omitempty"`     // of bucketMeta, by key
	Attachments map[string]attachmentRecord `json:"attachments,omitempty"` // by ID
	Names       []Name                      `json:"names,omitempty"`
	Allocations map[string]ipam.Saved       `json:"allocations,omitempty"` // by the name of the file
}

func (p FormerPeer) isEmpty() bool {
	return len(p.Records)+len(p.Attachments)+len(p.Names)+len(p.Allocations) == 0
}

// SetAsideFile returns the path of the file that holds the former peers. It is separate from the
// state file, so that an operator can read it, and can discard the state by deleting it.
func (s *Store) SetAsideFile() string { return s.sibling(nodeext.SetAsideFile) }

// sibling returns the path of another file of the node, or "" if the node keeps no files.
func (s *Store) sibling(name string) string {
	if s == nil {
		return ""
	}
	return strings.TrimSuffix(s.path, nodeext.StateFile) + name
}

// FormerPeers reads the state that has been set aside, oldest first.
func (s *Store) FormerPeers() ([]FormerPeer, error) {
	if s == nil {
		return nil, nil
	}

	data, err := os.ReadFile(s.SetAsideFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	// An operator may have emptied the file instead of deleting it.
	if len(bytes.TrimSpace(data)) == 0 {
		return nil, nil
	}

	var peers []FormerPeer
	if err := json.Unmarshal(data, &peers); err != nil {
		return nil, fmt.Errorf("read %s: %w: %w", s.SetAsideFile(), boltfile.ErrDamaged, err)
	}
	return peers, nil
}

// FormerPeer returns the state that has been set aside for a name, which may be empty. Its maps
// are not nil.
func (s *Store) FormerPeer(name peer.Name) (FormerPeer, error) {
	peers, err := s.FormerPeers()

	p := FormerPeer{Name: name}
	for _, stored := range peers {
		if stored.Name == name {
			p = stored
		}
	}

	p.Records = orEmpty(p.Records)
	p.Attachments = orEmpty(p.Attachments)
	p.Allocations = orEmpty(p.Allocations)
	return p, err
}

func orEmpty[V any](m map[string]V) map[string]V {
	if m == nil {
		return map[string]V{}
	}
	return m
}

// Discard deletes the state that has been set aside for a name.
func (s *Store) Discard(name peer.Name) error { return s.putFormerPeer(FormerPeer{Name: name}) }

// putFormerPeer replaces the state of one former peer. It is on the disk when putFormerPeer returns.
func (s *Store) putFormerPeer(p FormerPeer) error {
	peers, err := s.FormerPeers()
	if err != nil {
		return err
	}

	before := len(peers)
	peers = slices.DeleteFunc(peers, func(other FormerPeer) bool { return other.Name == p.Name })
	if len(peers) == before && before >= maxFormerPeers {
		peers, err = s.dropUndeclared(peers)
		if err != nil {
			return err
		}
	}
	if !p.isEmpty() {
		peers = append(peers, p)
	}

	return s.write(func() error { return writeFormerPeers(s.SetAsideFile(), peers) })
}

// dropUndeclared removes the oldest peer that has nothing that a user has declared. If all peers
// have such things, the list grows, but then the node also lists a problem for each of them.
func (s *Store) dropUndeclared(peers []FormerPeer) ([]FormerPeer, error) {
	current, err := s.Attachments()
	if err != nil {
		return nil, err
	}

	for i, p := range peers {
		if len(p.Declared()) == 0 && len(p.KeptAddresses(current)) == 0 {
			return slices.Delete(peers, i, i+1), nil
		}
	}
	return peers, nil
}

// writeFormerPeers replaces the file atomically, or deletes it if there are no peers.
func writeFormerPeers(path string, peers []FormerPeer) error {
	defer atomicfile.SyncDir(filepath.Dir(path))
	if len(peers) == 0 {
		return os.RemoveAll(path)
	}

	data, err := json.MarshalIndent(peers, "", "\t")
	if err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o600)
}
