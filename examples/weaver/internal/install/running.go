package install

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

// This file finds out what the running daemon has started with. The files on disk cannot tell, because
// anybody may have replaced them since, and neither can their timestamps on a host that boots without a clock.

const (
	// snapshotName is the name of the memory file in which the daemon keeps its Snapshot.
	snapshotName = "weaver-settings"
	// maxSnapshotFile is as large as the largest file that the daemon accepts, which is a bundle of certificates.
	maxSnapshotFile = 1 << 20
)

// A Snapshot holds the text of the files that configure the service, by their paths. A file that is
// missing or unreadable has no text.
type Snapshot map[string][]byte

var environmentFiles = regexp.MustCompile(`(?m)^\s*EnvironmentFile\s*=\s*-?(/.*\S)`)

// TakeSnapshot reads the unit, its drop-ins, their environment files, and the given files.
func TakeSnapshot(paths ...string) Snapshot {
	units := append([]string{ownUnit, packagedUnit}, dropInFiles()...)

	s := Snapshot{}
	for _, path := range units {
		s.add(path)
		for _, match := range environmentFiles.FindAllSubmatch(s[path], -1) {
			s.add(string(match[1]))
		}
	}

	for _, path := range paths {
		if path != "" {
			s.add(path)
		}
	}
	return s
}

// dropInFiles returns the paths of the unit's drop-ins on disk.
func dropInFiles() (paths []string) {
	for _, dir := range []string{systemdunit.Dir, "/run/systemd/system", filepath.Dir(packagedUnit)} {
		matches, _ := filepath.Glob(dir + "/" + Unit + ".d/[^.]*.conf") // the pattern is valid
		paths = append(paths, matches...)
	}
	return paths
}

// HasNewDropIn reports whether the unit has a drop-in that systemd has not loaded, and that no daemon can
// therefore have started with. systemd does not always notice such a file.
func (s Service) HasNewDropIn() bool {
	if s.File == "" {
		return false
	}

	// A drop-in hides the drop-ins of the same name in later directories, so only the names are compared.
	loaded := map[string]bool{}
	for _, path := range s.DropIns {
		loaded[filepath.Base(path)] = true
	}

	return slices.ContainsFunc(dropInFiles(), func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && info.Mode().IsRegular() && !loaded[filepath.Base(path)]
	})
}

func (s Snapshot) add(path string) {
	s[path], _ = textfile.ReadRegular(path, maxSnapshotFile) // whoever needs the file reports the error
}

// Read is like [textfile.Read] for a file in the snapshot.
func (s Snapshot) Read(path string, limit int) ([]byte, error) {
	text, found := s[path]
	if !found {
		return nil, &fs.PathError{Op: "read", Path: path, Err: fs.ErrNotExist}
	}
	return textfile.ReadAll(bytes.NewReader(text), limit)
}

// Changed returns the sorted paths of the files that will differ from the snapshot after a plan,
// including new drop-ins.
func (s Snapshot) Changed(p Plan) (paths []string) {
	for path, text := range TakeSnapshot(slices.Collect(maps.Keys(s))...) {
		if planned, found := p.file(path); found {
			text = planned.Content
		}
		if !bytes.Equal(text, s[path]) {
			paths = append(paths, path)
		}
	}

	slices.Sort(paths)
	return paths
}

// Snapshot returns the snapshot that the running daemon has passed to [Snapshot.Keep]. It returns nil if
// no daemon runs, or if the daemon has failed to keep a snapshot.
func (s Service) Snapshot() (snapshot Snapshot) {
	dir := fmt.Sprintf("/proc/%d/fd/", s.PID)
	descriptors, _ := os.ReadDir(dir) // it fails if the daemon has exited

	for _, fd := range descriptors {
		if target, _ := os.Readlink(dir + fd.Name()); target != "/memfd:"+snapshotName+" (deleted)" {
			continue
		}

		text, err := os.ReadFile(dir + fd.Name())
		if err != nil || json.Unmarshal(text, &snapshot) != nil {
			return nil
		}
		return snapshot
	}
	return nil
}

// commandLine returns the running daemon's arguments, beginning with the path of its executable.
func (s Service) commandLine() []string {
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", s.PID)) // it fails if the daemon has exited
	return strings.Split(strings.TrimSuffix(string(raw), "\x00"), "\x00")
}

// Environment returns the variables that the running daemon has started with, in the form NAME=value.
func (s Service) Environment() []string {
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", s.PID)) // it fails if the daemon has exited
	return strings.Split(strings.TrimSuffix(string(raw), "\x00"), "\x00")
}

// Arguments returns the flags and peers of the running daemon. It returns false if there is none.
func (s Service) Arguments() (words []string, found bool) {
	words = s.commandLine()
	if len(words) < 2 || words[1] != "launch" {
		return nil, false
	}
	return words[2:], true
}

// RunsProgram reports whether the running daemon has the same executable as a daemon that starts after
// a plan. It compares the contents, because different builds may have the same version.
func (s Service) RunsProgram(p Plan) bool {
	running := fmt.Sprintf("/proc/%d/exe", s.PID)

	// The first argument may be a link, which an upgrade has pointed to another version.
	path := s.commandLine()[0]
	if !filepath.IsAbs(path) { // a wrapper in a drop-in has searched for the program
		target, _ := os.Readlink(running)
		path = strings.TrimSuffix(target, " (deleted)")
	}

	if planned, found := p.file(path); found {
		return hasContent(running, planned.Content)
	}
	if listeners.SameFile(running, path) {
		return true
	}

	content, err := os.ReadFile(path)
	return err == nil && hasContent(running, content)
}
