package toolbox

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// programTools returns the tools that tests find by the name of a program or file, because an installed
// version serves as well.
func programTools() []Tool {
	return []Tool{nft(), Qemu(), armQemu(), openVSwitch(), browser(), tshark(), curl(), ping(), unbound(), dnsmasq(), CNIPlugins()}
}

// FindProgram returns the path of a third-party program, which may be installed or in the cache.
func FindProgram(name string) (string, error) {
	path, err := findInstalled(name)
	if err == nil {
		return path, nil
	}

	for _, t := range programTools() {
		cached, missing := t.Path("bin", name)
		if missing == nil && exists(cached) {
			return cached, nil
		}
	}
	return "", err
}

// FindFile returns the path of a file of a third-party program. It returns installed if that file
// exists, or if no tool has the file either.
func FindFile(installed string) string {
	if exists(installed) {
		return installed
	}

	for _, t := range programTools() {
		cached, missing := t.Path("root", installed)
		if missing == nil && exists(cached) {
			return cached
		}
	}
	return installed
}

// ExtendPath appends the programs of [FindProgram] to PATH, for this process and its children.
func ExtendPath() error {
	dirs := []string{os.Getenv("PATH")}
	for _, t := range programTools() {
		if bin, missing := t.Path("bin"); missing == nil {
			dirs = append(dirs, bin)
		}
	}

	return os.Setenv("PATH", strings.Join(dirs, string(filepath.ListSeparator)))
}

// Installed reports whether this system has all programs of the tool, so that [Tool.Fetch] does nothing.
// It is false for a tool of which tests need one particular version.
func (t Tool) Installed() bool {
	for _, name := range t.programs {
		if _, err := findInstalled(name); err != nil {
			return false
		}
	}
	return len(t.programs) > 0
}

// findInstalled is like exec.LookPath, but also searches /usr/sbin, which Debian leaves out of an ordinary
// user's PATH.
func findInstalled(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err == nil {
		return path, nil
	}

	if path, err := exec.LookPath(filepath.Join("/usr/sbin", name)); err == nil {
		return path, nil
	}
	return "", err
}
