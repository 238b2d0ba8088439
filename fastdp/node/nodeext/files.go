package nodeext

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// The names of a node's files.
const (
	StateFile        = "weaver.db"
	AllocationsFile  = "ipam.db"
	Allocations6File = "ipam6.db"
	NamesFile        = "names.cache"
	SetAsideFile     = "set-aside.json"
)

// Prefix is the common prefix of the paths of a node's files. If it is empty, the node keeps no files.
type Prefix string

// Path returns the path of the named file. If the prefix is a directory without a trailing slash,
// the files are inside that directory, unless an earlier version has put them beside it.
func (p Prefix) Path(name string) string {
	if info, err := os.Stat(string(p)); err == nil && info.IsDir() {
		if _, err := os.Stat(string(p) + StateFile); err != nil {
			return filepath.Join(string(p), name)
		}
	}
	return string(p) + name
}

// File is like Path, but also creates the directory of the file.
func (p Prefix) File(name string) (string, error) {
	path := p.Path(name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", fmt.Errorf("create the directory for the daemon's files: %w", err)
	}
	return path, nil
}

// Allocations is the saved state of an address allocator.
type Allocations struct {
	Peer  peer.Name    // the peer that saved the state
	Range netip.Prefix // its address range
	Saved ipam.Saved
}

// HasAllocations reports whether the allocator's file exists.
func (p Prefix) HasAllocations() (bool, error) {
	if p == "" {
		return false, nil
	}
	_, err := os.Stat(p.Path(AllocationsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// LoadAllocations reads the allocator's file, which must not be open. It returns the zero value if
// the file does not exist.
func (p Prefix) LoadAllocations() (a Allocations, err error) {
	if exists, err := p.HasAllocations(); !exists {
		return a, err
	}
	f, err := ipam.OpenStore(p.Path(AllocationsFile))
	if err != nil {
		return a, err
	}
	if a.Saved, err = f.Load(); err == nil {
		a.Peer, a.Range, err = a.Saved.Origin()
	}
	return a, errors.Join(err, f.Close())
}

// RemoveAllocations deletes the allocator's file, if it exists.
func (p Prefix) RemoveAllocations() error { return os.RemoveAll(p.Path(AllocationsFile)) }

// Import is allocator state that another program has left on this host, and that a new peer
// starts from.
type Import struct {
	Allocations
	// Commit writes the state to the allocator's new file.
	Commit func(ipam.Store) error
	// Undo is called if the daemon fails to start after Commit.
	Undo func() error
}

// State is a node's state file. If there is no file, it stores nothing and finds nothing.
type State interface {
	// Name and ShortID identify the peer of the previous run. They are zero for a new peer.
	Name() peer.Name
	ShortID() peer.ShortID
	// Get and Set access the records of node.Node.Load and Save. An invalid record counts as missing.
	Get(key string, v any) bool
	Set(key string, v any) error
	// Addresses returns the addresses of the stored workloads, by ID.
	Addresses() (map[string][]netip.Prefix, error)
	// Kept returns the IDs of the stored workloads that are kept, including the movable workloads.
	Kept() ([]string, error)
	// ForgetDevices clears the list of the devices that previous runs have created.
	ForgetDevices() error
}

// The labels that container runtimes give to a pod.
const (
	LabelPodNamespace = "io.kubernetes.pod.namespace"
	LabelPodName      = "io.kubernetes.pod.name"
	LabelPodUID       = "io.kubernetes.pod.uid"
)
