package lab

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	umlMemory = 2 << 30 // bytes; the guest uses only as much as it needs
	// umlLifeline is a serial line in the guest that hangs up when the process that started the
	// guest exits.
	umlLifeline = "/dev/ttyS2"
)

// UMLGuest returns a guest that runs User Mode Linux from the toolbox. It needs no privileges,
// boots in a second, and is several times faster than an emulated CPU. However, it has only one
// CPU, and no modules.
func UMLGuest() (Guest, error) {
	kernel, err := toolbox.UML().Path("bin", "linux")
	if err != nil {
		return Guest{}, err
	}
	return Guest{name: "User Mode Linux", launch: uml(kernel).launch}, nil
}

// uml is the path of the kernel, which is an ordinary executable.
type uml string

// launch starts the kernel, with this program as its init process.
func (u uml) launch(c GuestCommand) (*GuestProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	work, err := os.MkdirTemp("", "overweave-guest")
	if err != nil {
		return nil, err
	}
	p, err := u.start(c, self, work)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(work))
	}
	return p, nil
}

func (u uml) start(c GuestCommand, self, work string) (*GuestProcess, error) {
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	orders, err := json.Marshal(bootOrders{
		Output: secondSerial, Lifeline: umlLifeline, Scratch: c.Scratch, Args: c.Args, Env: c.Env, Dir: here,
	})
	if err != nil {
		return nil, err
	}
	file := filepath.Join(work, "orders")
	if err := os.WriteFile(file, orders, 0o600); err != nil {
		return nil, err
	}
	console, err := nameless()
	if err != nil {
		return nil, err
	}
	far, near, err := os.Pipe()
	if err != nil {
		_ = console.Close()
		return nil, err
	}
	defer far.Close()
	cmd := exec.Command(string(u), slices.Concat([]string{
		"mem=" + strconv.FormatInt(umlMemory, 10), "uml_dir=" + work + "/", "quiet", "noreboot", "panic=-1",
		"root=/dev/root", "rootfstype=hostfs", "rootflags=/", "rw", `init="` + self + `"`, bootMark + `="` + file + `"`,
		"con=null", "con0=null,fd:1", "ssl=null", "ssl1=null,fd:3", "ssl2=fd:4,null",
	}, c.kernelArgs, []string{"--"}, c.BootArgs)...)
	cmd.Env = []string{"TMPDIR=" + RoomyTemp(umlMemory)}
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = console, console, []*os.File{c.Stdout, far}
	// Each system call and page fault in the guest is a context switch between two host processes.
	// The switch takes up to six times as long if the processes are on different CPUs, because the
	// other CPU has to be woken.
	if err := startPinned(cmd); err != nil {
		return nil, errors.Join(err, console.Close(), near.Close())
	}
	return &GuestProcess{cmd: cmd, files: []*os.File{console, near}, status: func(int) (int, error) {
		code, err := guestResult(console)
		return code, errors.Join(err, os.RemoveAll(work)) // a guest that was killed has not removed it
	}}, nil
}
