package store

import (
	"fmt"
	"os"
	"path/filepath"
)

const (
	stateFile        = "weaver.db"
	allocationsFile  = "ipam.db"
	allocations6File = "ipam6.db"
)

// Prefix is the common prefix of the paths of the daemon's files. If it is empty, the daemon keeps
// no files.
type Prefix string

// Path returns the path of the named file. If the prefix is a directory without a trailing slash,
// the files are inside that directory, unless an earlier version has put them beside it.
func (p Prefix) Path(name string) string {
	if info, err := os.Stat(string(p)); err == nil && info.IsDir() {
		if _, err := os.Stat(string(p) + stateFile); err != nil {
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
