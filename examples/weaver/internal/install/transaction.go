package install

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/internal/format/atomicfile"
)

// File is the desired state of a file.
type File struct {
	Path    string
	Content []byte // if it is empty, the file is removed
	Mode    fs.FileMode

	// optional is set for a file that the service does not need. It is left out if it cannot be
	// written, as on a host whose /usr is read-only.
	optional bool
}

// A transaction replaces files, and can restore them. Each file is replaced atomically.
type transaction struct {
	changed []string
	created []string // the files and directories that did not exist, each directory before its contents
	skipped []error  // why optional files were left out
}

// backup returns the path of the hard link that preserves the previous version of a file.
func backup(path string) string { return path + ".before-install" }

func (t *transaction) apply(files []File) error {
	for _, f := range files {
		err := t.replace(f)
		if err != nil && !f.optional {
			return err
		}
		if err != nil {
			t.skipped = append(t.skipped, err)
		}
	}
	return nil
}

func (t *transaction) replace(f File) error {
	if err := remove(backup(f.Path)); err != nil { // left by an interrupted run
		return err
	}

	absent := missingPaths(f.Path)
	if len(absent) == 0 {
		if err := os.Link(f.Path, backup(f.Path)); err != nil {
			return err
		}
	} else if len(f.Content) > 0 {
		t.created = append(t.created, absent...)
	}

	t.changed = append(t.changed, f.Path)
	return f.write()
}

// missingPaths returns the directories above path that do not exist, from the top down, followed by
// path itself if it does not exist.
func missingPaths(path string) []string {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return append(missingPaths(filepath.Dir(path)), path)
}

// removeEmptyDirs removes those paths that are empty directories, beginning with the last.
func removeEmptyDirs(paths []string) {
	for _, path := range slices.Backward(paths) {
		if info, err := os.Lstat(path); err == nil && info.IsDir() {
			_ = os.Remove(path) // it fails if somebody else has put a file there
		}
	}
}

func (f File) write() error {
	if len(f.Content) == 0 {
		return remove(f.Path)
	}
	if err := os.MkdirAll(filepath.Dir(f.Path), 0o755); err != nil {
		return err
	}
	if err := atomicfile.Write(f.Path, f.Content, f.Mode); err != nil {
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
		if _, missing := os.Lstat(backup(path)); errors.Is(missing, fs.ErrNotExist) {
			err = errors.Join(err, remove(path))
		} else {
			err = errors.Join(err, os.Rename(backup(path), path))
		}
	}
	removeEmptyDirs(t.created)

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
