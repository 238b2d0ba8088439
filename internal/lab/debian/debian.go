// Package debian downloads Debian packages with their dependencies, and unpacks them into a directory. It installs nothing, needs
// no root privileges, and changes nothing outside of that directory.
package debian

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// ErrNoApt means that this system has no apt.
var ErrNoApt = errors.New("downloading packages requires Debian or a derivative")

// noHooks is an apt configuration that disables the hooks of other packages. The hooks would update
// this system's caches from our package lists, and notify its services.
const noHooks = `#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear APT::Update::Post-Invoke-Stats;
#clear APT::Install;
#clear AptCli::Hooks;
`

// A Source downloads packages with this system's apt, but keeps its own package lists and cache.
type Source struct {
	dir  string
	list string // sources.list for one release; empty means this system's sources
	arch string // empty means this system's architecture
}

// Packages describes a download.
type Packages struct {
	Release     string   // Debian's code name; empty means this system's sources
	Whole, Bare []string // see [Source.Resolve]
	Programs    []string // see [Set.Unpack]
	Arch        string   // see [OpenFor]
}

// Recipe returns a text that changes whenever the description or the wrapper scripts do.
func (p Packages) Recipe() string {
	return fmt.Sprintf("{%s %s %s %s}", p.Release, p.Whole, p.Bare, p.Programs) + p.Arch + wrapper
}

// Download downloads and unpacks the packages below the directory scratch. It returns the directory that
// [Set.Unpack] describes.
func (p Packages) Download(ctx context.Context, scratch string) (string, error) {
	source, err := OpenFor(ctx, scratch, p.Release, p.Arch)
	if err != nil {
		return "", err
	}
	set, err := source.Resolve(ctx, p.Whole, p.Bare)
	if err != nil {
		return "", err
	}
	return set.Unpack(ctx, p.Programs)
}

// Open downloads the package lists of a release of Debian, or of this system's sources if release is "". All
// files of the source are in dir, which the caller must remove.
func Open(ctx context.Context, dir, release string) (Source, error) {
	return OpenFor(ctx, dir, release, "")
}

// OpenFor is like [Open], for the packages of an architecture such as "arm64". An empty arch means this
// system's architecture. Any other needs a release, because this system's sources may not have it.
func OpenFor(ctx context.Context, dir, release, arch string) (Source, error) {
	if _, err := exec.LookPath("apt-get"); err != nil {
		return Source{}, ErrNoApt
	}

	s, err := newSource(dir)
	if err != nil {
		return Source{}, err
	}
	s.arch = arch
	if release == "" {
		return s, s.update(ctx)
	}

	keys, err := archiveKeys(ctx, filepath.Join(dir, "keys"))
	if err != nil {
		return Source{}, err
	}

	// A release moves to the archive some time after its support has ended.
	var lines []string
	for _, host := range []string{"deb.debian.org", "archive.debian.org"} {
		lines = append(lines, fmt.Sprintf("deb [signed-by=%s] http://%s/debian %s main\n", keys, host, release))
	}
	return s.firstOf(ctx, lines)
}

// AddSecurityUpdates adds the security updates to a source that was opened for the given release.
func (s Source) AddSecurityUpdates(ctx context.Context, release string) error {
	line, err := os.ReadFile(s.list)
	if err != nil {
		return err
	}

	security := strings.Replace(string(line), "/debian "+release, "/debian-security "+release+"-security", 1)
	if err := os.WriteFile(s.list, append(line, security...), 0o644); err != nil {
		return err
	}
	return s.update(ctx)
}

// newSource prepares the directory of a source that has no package lists yet.
func newSource(dir string) (Source, error) {
	for _, sub := range []string{"state/lists/partial", "cache/archives/partial", "packages"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o755); err != nil {
			return Source{}, err
		}
	}

	s := Source{dir: dir}
	return s, os.WriteFile(s.config(), []byte(noHooks), 0o644)
}

// firstOf returns a source with the first of some lines for sources.list that leads to a repository.
func (s Source) firstOf(ctx context.Context, lines []string) (Source, error) {
	s.list = filepath.Join(s.dir, "release.list")

	var failures []error
	for _, line := range lines {
		if err := os.WriteFile(s.list, []byte(line), 0o644); err != nil {
			return Source{}, err
		}

		err := s.update(ctx)
		if err == nil {
			return s, nil
		}
		failures = append(failures, err)
	}
	return Source{}, errors.Join(failures...)
}

func (s Source) update(ctx context.Context) error {
	_, err := s.run(ctx, "apt-get", "update", "-q")
	return err
}

// archiveKeys returns the file with the keys that sign Debian's releases. Systems derived from Debian have it in a package that may
// not be installed.
func archiveKeys(ctx context.Context, dir string) (string, error) {
	const file = "/usr/share/keyrings/debian-archive-keyring.gpg"
	if _, err := os.Stat(file); err == nil {
		return file, nil
	}
	unpacked, err := Packages{Bare: []string{"debian-archive-keyring"}}.Download(ctx, dir)
	return filepath.Join(unpacked, "root", file), err
}

// Depends returns the direct dependencies of a package whose names begin with a prefix.
func (s Source) Depends(ctx context.Context, name, prefix string) (found []string, err error) {
	out, err := s.run(ctx, "apt-cache", "depends", "--important", name)
	for line := range strings.Lines(out) {
		if dep, ok := strings.CutPrefix(strings.TrimSpace(line), "Depends: "); ok && strings.HasPrefix(dep, prefix) {
			found = append(found, dep)
		}
	}
	return found, err
}

// Set is a set of packages for download.
type Set struct {
	from  Source
	names []string
	about string // the packages that were requested
	Bytes int64  // size of the download
}

// Resolve returns the set of packages to download. The set contains the packages in whole and their
// dependencies, unless they are already installed on this system. It always contains the packages
// in bare, without their dependencies. A package may be in both lists.
func (s Source) Resolve(ctx context.Context, whole, bare []string) (Set, error) {
	names := bare
	if len(whole) > 0 {
		missing, err := s.run(ctx, "apt-get", slices.Concat([]string{"install", "--print-uris", "-qq", "--no-install-recommends"}, whole)...)
		if err != nil {
			return Set{}, err
		}
		names = slices.Compact(slices.Sorted(slices.Values(append(packageNames(missing), bare...))))
	}
	plan, err := s.run(ctx, "apt-get", slices.Concat([]string{"download", "--print-uris", "-qq"}, names)...)
	if err != nil {
		return Set{}, err
	}
	requested := slices.Compact(slices.Sorted(slices.Values(slices.Concat(whole, bare))))
	return Set{from: s, names: names, about: strings.Join(requested, ", "), Bytes: downloadSize(plan)}, nil
}

// Unpack downloads and unpacks the packages, and returns a relocatable directory. Its subdirectory
// "root" contains the packages' files. Its subdirectory "bin" contains a wrapper script for each
// program that matches a glob pattern in programs. The patterns are relative to "root".
func (s Set) Unpack(ctx context.Context, programs []string) (string, error) {
	fmt.Printf("downloading %d MB for tests: %s; nothing is installed\n", s.Bytes/1e6, s.about)
	dir := filepath.Join(s.from.dir, "unpacked")
	root := filepath.Join(dir, "root")
	if err := s.unpack(ctx, root); err != nil {
		return "", err
	}
	return dir, wrap(filepath.Join(dir, "bin"), root, programs)
}

// unpack unpacks the packages below root. There, /bin, /sbin and /lib are links to the directories in /usr.
func (s Set) unpack(ctx context.Context, root string) error {
	for _, dir := range []string{"bin", "sbin", "lib", "lib64"} {
		if err := os.MkdirAll(filepath.Join(root, "usr", dir), 0o755); err != nil {
			return err
		}
		if err := os.Symlink(filepath.Join("usr", dir), filepath.Join(root, dir)); err != nil {
			return err
		}
	}
	if _, err := s.from.run(ctx, "apt-get", slices.Concat([]string{"download", "-q"}, s.names)...); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(s.from.packages(), "*.deb"))
	for _, file := range files {
		if _, err := s.from.run(ctx, "sh", "-c", extract, "sh", file, root); err != nil {
			return err
		}
	}
	return errors.Join(err, relink(root))
}

// extract unpacks a package into a directory like `dpkg-deb --extract`, but follows symbolic links to directories.
const extract = `dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink -C "$2"`

// relink rewrites absolute symbolic links as relative links, if their targets exist below root.
func relink(root string) error {
	return filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.Type() != fs.ModeSymlink {
			return err
		}
		target, err := os.Readlink(path)
		if err != nil || !filepath.IsAbs(target) {
			return err
		}
		inside := filepath.Join(root, target)
		if _, err := os.Lstat(inside); err != nil {
			return nil // the link points to a file of the system
		}
		relative, err := filepath.Rel(filepath.Dir(path), inside)
		if err != nil {
			return err
		}
		return errors.Join(os.Remove(path), os.Symlink(relative, path))
	})
}

func (s Source) packages() string { return filepath.Join(s.dir, "packages") }
func (s Source) config() string   { return filepath.Join(s.dir, "apt.conf") }

// run runs a program of apt or dpkg in the download directory, and returns its output.
func (s Source) run(ctx context.Context, program string, args ...string) (string, error) {
	installed := "/var/lib/dpkg/status"
	if s.list != "" { // ignore installed packages, which may be newer than the release
		installed = "/dev/null"
	}
	if strings.HasPrefix(program, "apt") {
		args = append([]string{
			"-o", "Dir::State=" + filepath.Join(s.dir, "state"), "-o", "Dir::Cache=" + filepath.Join(s.dir, "cache"),
			"-o", "Dir::State::status=" + installed, "-o", "Debug::NoLocking=1", "-o", "APT::Sandbox::User=root", "-c", s.config(),
		}, args...)
	}
	if s.list != "" && strings.HasPrefix(program, "apt") {
		args = append([]string{"-o", "Dir::Etc::SourceList=" + s.list, "-o", "Dir::Etc::SourceParts=/dev/null"}, args...)
	}
	if s.arch != "" && strings.HasPrefix(program, "apt") {
		args = append([]string{"-o", "APT::Architecture=" + s.arch, "-o", "APT::Architectures=" + s.arch}, args...)
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = s.packages()
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	var said bytes.Buffer
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, lastLine(said.String()))
	}
	return string(out), nil
}

// plannedFiles yields the fields that apt-get prints for each package: 'URI' FILE SIZE HASH. FILE is NAME_VERSION_ARCH.deb.
func plannedFiles(plan string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		for line := range strings.Lines(plan) {
			if f := strings.Fields(line); len(f) > 2 && strings.HasPrefix(f[0], "'") && !yield(f) {
				return
			}
		}
	}
}

func packageNames(plan string) (names []string) {
	for f := range plannedFiles(plan) {
		name, _, _ := strings.Cut(f[1], "_")
		names = append(names, name)
	}
	return names
}

func downloadSize(plan string) (bytes int64) {
	for f := range plannedFiles(plan) {
		n, _ := strconv.ParseInt(f[2], 10, 64) // an unknown size counts as 0
		bytes += n
	}
	return bytes
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndexByte(s, '\n')+1:]
}
