// Package file replaces files atomically. Readers see either the old or the new content, even after
// a crash.
package file

import (
	"errors"
	"io/fs"
	"os"
)

// Replace calls create with a temporary path in the same directory, syncs the new file, and renames
// it to path.
func Replace(path string, create func(path string) error) error {
	temporary := path + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	err := create(temporary)
	if err == nil {
		err = sync(temporary)
	}
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary) // it may not exist
	}
	return err
}

// sync writes the contents of a regular file to the disk. Otherwise it might be empty after a power failure.
func sync(path string) error {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Write atomically replaces the contents of a file.
func Write(path string, data []byte, mode fs.FileMode) error {
	return Replace(path, func(path string) error { return os.WriteFile(path, data, mode) })
}
