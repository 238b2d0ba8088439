// Package atomicfile replaces files atomically. Readers see either the old or the new content, even
// after a crash.
//
// The new file is created beside the old file, with the suffix ".new", so only one writer at a time
// may replace a file.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"runtime"
)

const suffix = ".new"

// Write replaces the content of a file. The umask applies to mode.
func Write(path string, data []byte, mode fs.FileMode) error {
	return WriteVia(path, path+suffix, data, mode)
}

// WriteVia is like [Write] with another temporary file, which must be in the same directory.
func WriteVia(path, temporary string, data []byte, mode fs.FileMode) error {
	return replace(path, temporary, synced(writer(data, mode)))
}

// WriteUnsynced is like [Write], but does not wait for the disk. The file may be empty after a power
// failure.
func WriteUnsynced(path string, data []byte, mode fs.FileMode) error {
	return replace(path, path+suffix, writer(data, mode))
}

// Replace is like [Write] for a file or symbolic link that create makes at a temporary path.
func Replace(path string, create func(temporary string) error) error {
	return replace(path, path+suffix, synced(create))
}

// SyncDir makes the entries of a directory durable, if the system supports that. Until then, a power
// failure may undo the creation, replacement or removal of a file.
func SyncDir(path string) {
	dir, err := os.Open(path)
	if err != nil {
		return
	}

	_ = dir.Sync() // not every system can sync a directory
	_ = dir.Close()
}

func replace(path, temporary string, create func(string) error) error {
	// A file that a crash has left would pass its permissions on to the new content.
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	err := create(temporary)
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary) // it may not exist
	}
	return err
}

func writer(data []byte, mode fs.FileMode) func(string) error {
	return func(path string) error { return os.WriteFile(path, data, mode) }
}

// synced returns a function that calls create, and then writes the new file to the disk.
func synced(create func(string) error) func(string) error {
	return func(path string) error {
		if err := create(path); err != nil {
			return err
		}
		if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
			return err
		}

		// Only Windows needs write access for a sync. Elsewhere the file's mode may deny it.
		access := os.O_RDONLY
		if runtime.GOOS == "windows" {
			access = os.O_WRONLY
		}
		f, err := os.OpenFile(path, access, 0)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	}
}
