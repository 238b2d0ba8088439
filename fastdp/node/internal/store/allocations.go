package store

import (
	"errors"
	"io/fs"
	"os"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
)

// AllocationsFile is the open file of the allocator.
type AllocationsFile struct {
	*ipam.BoltStore
	discard func() error // nil if the file is to stay
}

// OpenAllocations opens or creates the allocator's file, and commits the import, which may be nil.
// A new file is provisional until Keep is called, and Close deletes a provisional file. After a
// failed start, the next start therefore imports again: the other program may have run in between.
func OpenAllocations(p nodeext.Prefix, imp *nodeext.Import) (*AllocationsFile, error) {
	path, err := p.File(nodeext.AllocationsFile)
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
func OpenAllocations6(p nodeext.Prefix) (*ipam.BoltStore, error) {
	path, err := p.File(nodeext.Allocations6File)
	if err != nil {
		return nil, err
	}
	return ipam.OpenStore(path)
}
