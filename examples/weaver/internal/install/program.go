package install

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

const (
	localProgram = "/usr/local/bin/weaver"
	// self can be opened even if the executable has been deleted or replaced.
	self = "/proc/self/exe"
)

// systemDirs are the directories from which a service can run. Elsewhere, such as in /tmp or in a home
// directory, the executable may be gone or unmounted at boot, or writable by an ordinary user.
var systemDirs = []string{"/usr/", "/bin/", "/sbin/", "/opt/"}

// programAndUnit returns the executable that the service runs, and the files that it needs for that.
func programAndUnit() (program string, files []File, err error) {
	if _, err := os.Stat(packagedUnit); err == nil {
		if !isSelf(systemdunit.PackagedProgram) {
			return "", nil, fmt.Errorf(`the service belongs to the weaver package; run "%s install", or remove the package`, systemdunit.PackagedProgram)
		}
		return systemdunit.PackagedProgram, []File{{Path: ownUnit}}, nil // ownUnit would hide the package's unit
	}
	program, err = os.Executable()
	if err != nil {
		return "", nil, err
	}
	switch {
	case !isPermanent(program) || !isSelf(program):
		content, err := os.ReadFile(self)
		if err != nil {
			return "", nil, err
		}
		program, files = localProgram, []File{{Path: localProgram, Content: content, Mode: 0o755}}
	case isSelf(localProgram):
		program = localProgram // it may be a link that upgrades point to another version
	}
	return program, append(files, File{Path: ownUnit, Content: []byte(unitText(program)), Mode: 0o644}), nil
}

func isPermanent(program string) bool {
	inSystemDir := slices.ContainsFunc(systemDirs, func(dir string) bool { return strings.HasPrefix(program, dir) })
	return inSystemDir && belongsToRoot(program)
}

// belongsToRoot reports whether root owns a file and all directories above it, and none of them is writable by everyone.
func belongsToRoot(path string) bool {
	const writableByAll = 0o002
	for ; ; path = filepath.Dir(path) {
		info, err := os.Stat(path)
		if err != nil || info.Mode()&writableByAll != 0 {
			return false
		}
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Uid != 0 {
			return false
		}
		if path == filepath.Dir(path) {
			return true
		}
	}
}

// isSelf reports whether path leads to this executable.
func isSelf(path string) bool { return listeners.SameFile(path, self) }

// unitText returns the unit for an executable that did not come from a package. The package's unit
// also opens Weave Net's API to all local users, for its weave command. This unit does not.
func unitText(program string) string {
	return mark + systemdunit.Derive(program, "ExecStart="+systemdunit.Quote(program)+" launch $WEAVER_FLAGS $PEERS")
}
