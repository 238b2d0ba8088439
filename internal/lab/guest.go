package lab

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
)

const (
	// guestVariable is the environment variable that selects the guest; see Guests.
	guestVariable = "OVERWEAVE_GUEST"
	qemuGuest     = "qemu"
	// extraGuestVariable is the environment variable that names a guest executable to try before
	// qemu.
	extraGuestVariable = "OVERWEAVE_EXTRA_GUEST"
)

// GuestMark is in the environment of all processes in a guest.
const GuestMark = "OVERWEAVE_IN_GUEST=1"

// ErrNoGuest means that no guest kernel is available.
var ErrNoGuest = errors.New("no guest kernel; on Debian and its derivatives, `make test-all` downloads a kernel without installing it")

// A Guest runs commands on another kernel that shares this machine's files. It is safe for
// concurrent use, because each command gets its own virtual machine.
type Guest struct {
	name     string
	launch   func(GuestCommand) (*GuestProcess, error)
	emulated bool
}

// GuestCommand is a command to run in a guest.
type GuestCommand struct {
	// Args are the path of a program and its arguments. It runs as root, in the working directory of this process.
	// On an arm64 kernel, it must be a static program that calls [Boot], because it is also the init process.
	Args []string
	// Env is the command's environment. If it is nil, the command inherits this process's
	// environment.
	Env []string
	// Stdout receives the standard output and standard error. It must be a pipe or a file.
	Stdout *os.File
	// BootArgs are the arguments that make this program call [Boot]. A guest may start this program
	// with them as its init process.
	BootArgs []string
	// Scratch optionally names a temporary directory of the command. A User Mode Linux guest
	// removes it at shutdown, so that it is cleaned up even if this process exits first.
	Scratch string

	kernelArgs []string // further arguments for the kernel, which a guest executable ignores
}

// GuestProcess is a running guest. It is not safe for concurrent use.
type GuestProcess struct {
	cmd    *exec.Cmd
	files  []*os.File             // open until Wait
	status func(int) (int, error) // maps the guest's exit code to the command's exit code
}

// InGuest reports whether this process runs in a guest.
func InGuest() bool { return slices.Contains(os.Environ(), GuestMark) }

// Guests returns the available guests, in order of preference:
//
//   - The executable named by the environment variable OVERWEAVE_GUEST, or qemu if the value is
//     "qemu" or the name of a [toolbox.StockKernel]. If the variable is set, this is the only guest.
//   - User Mode Linux.
//   - The executable named by the environment variable OVERWEAVE_EXTRA_GUEST. It is meant for
//     another build of User Mode Linux, and is therefore also pinned to one CPU.
//   - qemu with the [toolbox.DefaultKernel].
//
// A guest executable takes a command as its arguments. It must run the command as root on another
// kernel, with this machine's files and this process's working directory and environment, and pass
// on the command's output and exit code.
//
// The error wraps [ErrNoGuest] if no guest is available.
func Guests() ([]Guest, error) {
	if kernel, ok := SelectedKernel(); ok {
		guest, err := stockGuest(kernel, testMachine(kernel.Arch))
		if err != nil {
			return nil, fmt.Errorf("%w (%w)", ErrNoGuest, err)
		}
		return []Guest{guest}, nil
	}
	named := os.Getenv(guestVariable)
	extra := os.Getenv(extraGuestVariable)
	if named != "" && named == extra {
		return []Guest{executable(extra, startPinned)}, nil
	}
	if named != "" && named != qemuGuest {
		return []Guest{executable(named, (*exec.Cmd).Start)}, nil
	}
	var found []Guest
	if uml, err := UMLGuest(); err == nil && named == "" {
		found = append(found, uml)
	}
	if extra != "" && named == "" {
		found = append(found, executable(extra, startPinned))
	}
	qemu, err := QemuGuest()
	switch {
	case err == nil:
		found = append(found, qemu)
	case len(found) == 0:
		return nil, fmt.Errorf("%w (%w)", ErrNoGuest, err)
	}
	return found, nil
}

// executable returns the guest for a guest executable.
func executable(path string, start func(*exec.Cmd) error) Guest {
	launch := func(c GuestCommand) (*GuestProcess, error) {
		cmd := exec.Command(path, c.Args...)
		cmd.Env, cmd.Stdout, cmd.Stderr = c.Env, c.Stdout, c.Stdout
		p := &GuestProcess{cmd: cmd, status: func(code int) (int, error) { return code, nil }}
		return p, start(cmd)
	}
	return Guest{name: path, launch: launch}
}

// For returns the guest with the boot options that the features need. A guest with other options
// has another name.
func (g Guest) For(features []Feature) Guest {
	if !slices.Contains(features, NoIPv6) {
		return g
	}

	launch := g.launch
	g.name += " without IPv6"
	g.launch = func(c GuestCommand) (*GuestProcess, error) {
		c.kernelArgs = []string{"ipv6.disable=1"}
		return launch(c)
	}
	return g
}

// Emulated reports whether the guest's CPUs are emulated, which makes it many times slower.
func (g Guest) Emulated() bool { return g.emulated }

// String returns the name of the guest.
func (g Guest) String() string { return g.name }

// Start boots the guest and runs a command in it. The caller must call Wait if there is no error.
func (g Guest) Start(c GuestCommand) (*GuestProcess, error) {
	if c.Env == nil {
		c.Env = os.Environ()
	}
	c.Env = append(c.Env[:len(c.Env):len(c.Env)], GuestMark)
	p, err := g.launch(c)
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", g, err)
	}
	return p, nil
}

// Kill kills the process of the guest.
func (p *GuestProcess) Kill() { _ = p.cmd.Process.Kill() }

// Wait waits for the guest to exit, and returns the command's exit code.
func (p *GuestProcess) Wait() (code int, err error) {
	defer func() {
		for _, f := range p.files {
			_ = f.Close()
		}
	}()
	var exit *exec.ExitError
	if err := p.cmd.Wait(); err != nil && !errors.As(err, &exit) {
		return 0, err
	}
	return p.status(p.cmd.ProcessState.ExitCode())
}

// ReexecOnKernel ensures that this program runs on a kernel with the given features. If the running
// kernel has them, it returns done = false. Otherwise it runs the program in a guest with the same
// arguments, and returns done = true and the exit code. A program that is already in a guest gets
// an error instead. Call ReexecOnKernel at the start of main.
func ReexecOnKernel(features ...Feature) (code int, done bool, err error) {
	Boot()
	missing := Missing(features...)
	if missing == nil || InGuest() {
		return 0, false, missing
	}
	guests, err := Guests()
	if err != nil {
		return 0, false, fmt.Errorf("%w; %w", missing, err)
	}
	self, err := os.Executable()
	if err != nil {
		return 0, false, err
	}
	code, err = guests[0].For(features).Run(append([]string{self}, os.Args[1:]...))
	return code, err == nil, err
}

// Run boots the guest, runs a command in it, and returns the command's exit code. The command writes to
// this process's standard output.
func (g Guest) Run(args []string) (code int, err error) {
	from, to, err := os.Pipe() // a guest would change the settings of a terminal
	if err != nil {
		return 0, err
	}
	defer from.Close()

	p, err := g.Start(GuestCommand{Args: args, Stdout: to})
	_ = to.Close()
	if err != nil {
		return 0, err
	}

	_, copied := io.Copy(os.Stdout, from)
	code, err = p.Wait()
	return code, errors.Join(err, copied)
}

// Missing returns an error if the running kernel lacks one of the features.
func Missing(features ...Feature) error {
	var errs []error
	for _, f := range features {
		errs = append(errs, f.Probe())
	}
	return errors.Join(errs...)
}
