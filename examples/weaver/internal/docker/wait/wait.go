// Package wait implements the program "w", which runs as the first process of containers that are started through the API proxy. It
// waits until the daemon has attached the container, and then executes the container's own program.
package wait

import (
	"cmp"
	"debug/elf"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	// Dir is the directory in containers that contains the program, mounted from the host.
	Dir = "/w"
	// Path is the path of the program in containers.
	Path = Dir + "/w"
	// noRoute is a file in [Dir]: if it exists, the daemon adds no route for multicast.
	noRoute = "no-multicast-route"

	firstPause   = 5 * time.Millisecond
	lastPause    = time.Second
	exitNotFound = 127 // as shells and Docker do
)

// Called reports whether this process was started as [Path].
func Called() bool { return os.Args[0] == Path }

// Main waits until the container is attached and then executes its arguments. It returns an exit
// code only if that fails.
func Main() int {
	args := os.Args[1:]
	if len(args) == 0 {
		fmt.Fprintln(os.Stderr, "No command specified")
		return exitNotFound
	}
	if os.Getenv("WEAVE_CIDR") != "none" {
		await(attached)
	}
	path, err := exec.LookPath(args[0])
	if err == nil || errors.Is(err, exec.ErrDot) { // the user has the current directory in PATH on purpose
		err = syscall.Exec(path, args, os.Environ())
	}
	fmt.Fprintln(os.Stderr, err)
	return exitNotFound
}

// await returns when ready returns true. The pauses grow with the time that has passed, to a twentieth of it: many containers may wait for a
// daemon that does not run.
func await(ready func() bool) {
	for pause := firstPause; !ready(); pause = min(pause+pause/20, lastPause) {
		time.Sleep(pause)
	}
}

// attached reports whether the interface is complete. The route for multicast is the last thing that the daemon adds.
func attached() bool {
	link, err := net.InterfaceByName(device.DefaultInterface)
	if err != nil || link.Flags&net.FlagUp == 0 {
		return false
	}
	if _, err := os.Stat(filepath.Join(Dir, noRoute)); err == nil {
		return true
	}
	routes, err := os.ReadFile("/proc/net/route")
	if err != nil {
		return true // it cannot be seen here
	}
	for line := range strings.Lines(string(routes)) {
		const multicast = "000000E0" // 224.0.0.0 in the byte order of the host; big-endian hosts have the other one
		f := strings.Fields(line)
		if len(f) > 1 && f[0] == device.DefaultInterface && slices.Contains([]string{multicast, "E0000000"}, f[1]) {
			return true
		}
	}
	return false
}

// Provide installs the program in a host directory that containers mount as [Dir]. The directory
// must outlive these containers.
func Provide(dir string, noMulticastRoute bool) error {
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil { // whatever the umask: any user of a container runs it
		return err
	}
	self, err := os.Executable()
	if err == nil {
		err = CheckStatic()
	}
	if err == nil {
		err = copyFile(self, filepath.Join(dir, filepath.Base(Path)))
	}
	mark := filepath.Join(dir, noRoute)
	if noMulticastRoute {
		return cmp.Or(err, os.WriteFile(mark, nil, 0o644))
	}
	if removed := os.Remove(mark); !errors.Is(removed, os.ErrNotExist) {
		err = errors.Join(err, removed)
	}
	return err
}

// ErrDynamic means that this executable needs shared libraries, which containers may lack.
var ErrDynamic = errors.New("this program is not statically linked and would not run in containers; build it with CGO_ENABLED=0")

// CheckStatic returns [ErrDynamic] if this program cannot run in containers.
func CheckStatic() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	program, err := elf.Open(self)
	if err != nil {
		return err
	}
	defer program.Close()
	if slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		return ErrDynamic
	}
	return nil
}

// copyFile copies a program unless the copy is up to date. Containers that start meanwhile execute either version.
func copyFile(from, to string) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	if old, err := os.Stat(to); err == nil && old.Size() == info.Size() && old.ModTime().Equal(info.ModTime()) {
		return nil
	}
	program, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return atomicfile.Replace(to, func(path string) error {
		if err := os.WriteFile(path, program, 0o755); err != nil {
			return err
		}
		return errors.Join(os.Chmod(path, 0o755), os.Chtimes(path, info.ModTime(), info.ModTime()))
	})
}
