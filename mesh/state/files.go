package state

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"sync"

	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/mesh/record"
)

// temporaryFile holds a record while it is being written. No key starts with a dot.
const temporaryFile = ".new"

// validKey matches the keys that [record.Key] permits. As a file name, such a key cannot leave the directory.
var validKey = regexp.MustCompile(`^[a-z][a-z0-9.-]{0,63}$`)

func checkKey(key record.Key) error {
	if !validKey.MatchString(string(key)) {
		return fmt.Errorf("state: invalid key %q; use up to 64 lower-case letters, digits, dots and hyphens, and start with a letter", key)
	}
	return nil
}

// recordFiles is a [record.Store] with one file for each record, so that damage to a file leaves
// the other records usable.
type recordFiles struct {
	dir string

	mu     sync.Mutex // held during each access, so that no write follows close
	closed bool
}

func openRecordFiles(dir string) (*recordFiles, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	atomicfile.SyncDir(filepath.Dir(dir))

	// A restore from a backup may have made the private key readable.
	info, err := os.Stat(dir)
	if err == nil && info.Mode().Perm()&0o077 != 0 {
		err = os.Chmod(dir, 0o700)
	}
	if err != nil {
		return nil, err
	}
	return &recordFiles{dir: dir}, nil
}

func (f *recordFiles) Load(key record.Key) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	path := filepath.Join(f.dir, string(key))
	if f.closed {
		return nil, &fs.PathError{Op: "read", Path: path, Err: fs.ErrClosed}
	}

	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case len(data) == 0: // Save never writes an empty file
		return nil, fmt.Errorf("%s is damaged: the file is empty; restore it from a backup, or delete it", path)
	}
	return data, nil
}

func (f *recordFiles) Save(key record.Key, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	path := filepath.Join(f.dir, string(key))
	if f.closed {
		return &fs.PathError{Op: "write", Path: path, Err: fs.ErrClosed}
	}
	defer atomicfile.SyncDir(f.dir)

	if len(data) > 0 {
		return atomicfile.WriteVia(path, filepath.Join(f.dir, temporaryFile), data, 0o600)
	}
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (f *recordFiles) close() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.closed = true
	return nil
}
