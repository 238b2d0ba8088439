package install

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	// StateDir is the directory that systemd creates for the service.
	StateDir = "/var/lib/weaver"

	// PasswordFile is the service's copy of the password. It is not in /etc, because the unit makes
	// /etc read-only, and the daemon rewrites the file when the password is rotated.
	PasswordFile = StateDir + "/password"
	// previousPasswordFile keeps the passwords that a command has replaced. After a rotation, there may
	// be no other copy of them. Further files have a number at the end.
	previousPasswordFile = StateDir + "/password.previous"

	recordFile = StateDir + "/install.json"
)

// A Record tells "weaver uninstall" what to remove. It outlives the unit and the settings, so that the
// command can be repeated.
type Record struct {
	// Since is the time of the first installation.
	Since time.Time `json:"since,omitzero"`
	// Created lists the files and directories that did not exist before the installation.
	Created []string `json:"created,omitempty"`
	// Removed is set if the service has been removed. Flags then locates its files, its devices
	// and its Docker engine.
	Removed bool     `json:"removed,omitempty"`
	Flags   []string `json:"flags,omitempty"`
	// HasDevices is set until the devices and rules of the removed service are gone too.
	HasDevices bool `json:"hasDevices,omitempty"`
}

// ReadRecord returns the record of this host, which is empty if no file has been written.
func ReadRecord() (r Record, err error) {
	text, err := os.ReadFile(recordFile)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}

	// Without the record, a removal only leaves more behind.
	if json.Unmarshal(text, &r) != nil {
		return Record{}, nil
	}
	return r, nil
}

// Save writes the record.
func (r Record) Save() error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(StateDir, 0o700); err != nil {
		return err
	}
	return File{Path: recordFile, Content: text, Mode: 0o600}.write()
}

// recordCreated notes that the service is installed, and that paths have been created for it.
func recordCreated(paths []string) error {
	old, err := ReadRecord()
	if err != nil {
		return err
	}

	// Sorting puts each directory before its contents.
	all := slices.Concat(old.Created, paths)
	slices.Sort(all)

	return Record{Since: cmp.Or(old.Since, time.Now()), Created: slices.Compact(all)}.Save()
}

// PasswordBackup returns a path at which text can be saved without overwriting other passwords.
func PasswordBackup(text string) string {
	path := previousPasswordFile
	for n := 2; ; n++ {
		existing, err := os.ReadFile(path)
		if err != nil || string(existing) == text {
			return path
		}
		path = fmt.Sprint(previousPasswordFile, ".", n)
	}
}

// RemovePasswords removes the service's copies of the password.
func RemovePasswords() error {
	numbered, err := filepath.Glob(previousPasswordFile + ".[0-9]*")
	for _, path := range append(numbered, previousPasswordFile, PasswordFile) {
		err = errors.Join(err, remove(path))
	}
	return err
}

// Forget removes the record, the executable if the installation has created it, and the directories
// that are empty then. It returns the files that remain in [StateDir].
func (r Record) Forget() (remaining []string, err error) {
	if slices.Contains(r.Created, localProgram) {
		if err := remove(localProgram); err != nil {
			return nil, err
		}
	}
	if err := remove(recordFile); err != nil {
		return nil, err
	}
	removeEmptyDirs(append(r.Created, StateDir))

	return filepath.Glob(StateDir + "/*")
}
