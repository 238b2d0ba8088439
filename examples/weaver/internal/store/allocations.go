package store

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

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
	_, err := os.Stat(p.Path(allocationsFile))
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
	f, err := ipam.OpenStore(p.Path(allocationsFile))
	if err != nil {
		return a, err
	}
	if a.Saved, err = f.Load(); err == nil {
		a.Peer, a.Range, err = a.Saved.Origin()
	}
	return a, errors.Join(err, f.Close())
}

// RemoveAllocations deletes the allocator's file, if it exists.
func (p Prefix) RemoveAllocations() error { return os.RemoveAll(p.Path(allocationsFile)) }

// Import is allocator state that another program has left on this host, and that a new peer
// starts from.
type Import struct {
	Allocations
	// Commit writes the state to the allocator's new file.
	Commit func(ipam.Store) error
	// Undo is called if the daemon fails to start after Commit.
	Undo func() error
}

// AllocationsFile is the open file of the allocator.
type AllocationsFile struct {
	*ipam.BoltStore
	discard func() error // nil if the file is to stay
}

// OpenAllocations opens or creates the allocator's file, and commits the import, which may be nil.
// A new file is provisional until Keep is called, and Close deletes a provisional file. After a
// failed start, the next start therefore imports again: the other program may have run in between.
func (p Prefix) OpenAllocations(imp *Import) (*AllocationsFile, error) {
	path, err := p.File(allocationsFile)
	if err != nil {
		return nil, err
	}
	f := new(AllocationsFile)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		f.discard = p.RemoveAllocations
		if imp != nil {
			f.discard = func() error { return errors.Join(p.RemoveAllocations(), imp.Undo()) }
		}
	}
	if f.BoltStore, err = ipam.OpenStore(path); err == nil && imp != nil {
		err = imp.Commit(f.BoltStore)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Keep makes a provisional file permanent.
func (f *AllocationsFile) Keep() { f.discard = nil }

// Close closes the file, and deletes it if it is provisional.
func (f *AllocationsFile) Close() (err error) {
	if f.BoltStore != nil {
		err = f.BoltStore.Close()
	}
	if f.discard != nil {
		err = errors.Join(err, f.discard())
	}
	return err
}

// OpenAllocations6 opens or creates the file of the IPv6 allocator.
func (p Prefix) OpenAllocations6() (*ipam.BoltStore, error) {
	path, err := p.File(allocations6File)
	if err != nil {
		return nil, err
	}
	return ipam.OpenStore(path)
}
