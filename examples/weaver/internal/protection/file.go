package protection

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// The permissions of users other than the owner and the group.
const (
	othersAccess fs.FileMode = 0o006 // a user who can write the file can add a password
	othersSearch fs.FileMode = 0o001
)

// CheckFile returns an error unless a new peer may take its password from a file. A password that every local user
// can read is no better than a guessable password. The path may be empty.
func (a Admission) CheckFile(path string) error {
	if a.AcceptsWeak() {
		return nil
	}
	return Exposure(path)
}

// Exposure returns an error if every user of this host can read or change a file with a password.
func Exposure(path string) error {
	if path == "" || !hasOwnPermissions(path) || !isPublic(path) {
		return nil
	}
	return fmt.Errorf("every user of this host can read or change the password in %s; run: chmod 600 %[1]s", path)
}

// isPublic reports whether a regular file grants access to all users, and they may search every directory above it.
// In doubt, it reports false.
func isPublic(path string) bool {
	path, err := filepath.Abs(path)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return false
	}

	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() || info.Mode()&othersAccess == 0 {
		return false
	}

	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil || info.Mode()&othersSearch == 0 {
			return false
		}
	}
	return true
}
