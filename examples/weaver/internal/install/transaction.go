package install

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/examples/weaver/file"
)

// File is the desired state of a file.
type File struct {
	Path    string
	Content []byte // if it is empty, the file is removed
	Mode    fs.FileMode
}

// A transaction replaces files, and can restore them. Each file is replaced atomically.
type transaction struct {
	changed []string
}

// backup returns the path of the hard link that preserves the previous version of a file.
func backup(path string) string { return path + ".before-install" }

func (t *transaction) apply(files []File) error {
	for _, f := range files {
		if err := remove(backup(f.Path)); err != nil { // left by an interrupted run
			return err
		}
		if err := os.Link(f.Path, backup(f.Path)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		t.changed = append(t.changed, f.Path)
		if err := f.write(); err != nil {
			return err
		}
	}
	return nil
}

func (f File) write() error {
	if len(f.Content) == 0 {
		return remove(f.Path)
	}
	if err := os.MkdirAll(filepath.Dir(f.Path), 0o755); err != nil {
		return err
	}
	if err := file.Write(f.Path, f.Content, f.Mode); err != nil {
		return err
	}
	return os.Chmod(f.Path, f.Mode) // regardless of the umask
}

// commit discards the previous versions of the files.
func (t *transaction) commit() (err error) {
	for _, path := range t.changed {
		err = errors.Join(err, remove(backup(path)))
	}
	return err
}

// rollBack restores the previous versions of the files, and removes the files that are new.
func (t *transaction) rollBack() (err error) {
	for _, path := range slices.Backward(t.changed) {
		failure := os.Rename(backup(path), path)
		if errors.Is(failure, fs.ErrNotExist) {
			failure = remove(path)
		}
		err = errors.Join(err, failure)
	}
	// If a write has failed, the backup is a link to the file itself, and Rename has left both names.
	return errors.Join(err, t.commit())
}

// remove removes a file unless it is missing.
func remove(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil // on a read-only file system, Remove would report another error
	}
	return os.Remove(path)
}
