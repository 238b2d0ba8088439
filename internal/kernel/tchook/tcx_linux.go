package tchook

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/memlock"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// namePrefixes start the names of our tcx programs.
var namePrefixes = map[Role]string{Checks: "owc", Seal: "ows", Clamp: "owm", Shortcut: "ow_"}

// onlyTCXMark follows the prefix in the name of a seal with the Placement OnlyTCX.
const onlyTCXMark = "_t"

var errNoTCX = unsupported("tcx needs " + prereq.TCX.String() + ", and CAP_SYS_ADMIN outside a user namespace")

// A Program is a tcx program.
type Program struct {
	Role Role

	id   ebpf.ProgramID
	name string
}

func (h Hook) attachType() ebpf.AttachType {
	if h.egress {
		return ebpf.AttachTCXEgress
	}
	return ebpf.AttachTCXIngress
}

// Programs returns the tcx programs of a hook, in the order in which they run. The list is empty if the kernel has no
// tcx, or if this process is in a user namespace. Without CAP_SYS_ADMIN, all programs count as Foreign.
//
// The kernel sends no notifications about tcx programs.
func Programs(h Hook) ([]Program, error) {
	ids, err := programIDs(h)
	if errors.Is(err, errNoTCX) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var programs []Program
	for _, id := range ids {
		name, err := nameOf(id)
		if errors.Is(err, os.ErrNotExist) { // it has just been detached
			continue
		}
		if err != nil && !errors.Is(err, unix.EPERM) {
			return nil, fmt.Errorf("read tcx program %d: %w", id, err)
		}
		programs = append(programs, Program{roleOf(name), id, name})
	}
	return programs, nil
}

func roleOf(name string) Role {
	for role, prefix := range namePrefixes {
		if strings.HasPrefix(name, prefix) {
			return role
		}
	}
	return Foreign
}

// programIDs is a cheaper form of Programs. It returns errNoTCX if the hook cannot be queried.
func programIDs(h Hook) ([]ebpf.ProgramID, error) {
	found, err := link.QueryPrograms(link.QueryOptions{Target: h.index, Attach: h.attachType()})
	switch {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EPERM), errors.Is(err, unix.ENOSYS), errors.Is(err, ebpf.ErrNotSupported):
		return nil, errNoTCX
	case err != nil:
		return nil, fmt.Errorf("list tcx programs: %w", err)
	}
	var ids []ebpf.ProgramID
	for _, p := range found.Programs {
		ids = append(ids, p.ID)
	}
	return ids, nil
}

func nameOf(id ebpf.ProgramID) (string, error) {
	program, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return "", err
	}
	defer program.Close()
	info, err := program.Info()
	if err != nil {
		return "", err
	}
	return info.Name, nil
}

// Attach adds a program of the shortcut behind the other tcx programs of a hook, until the link is closed or the process
// exits. The program's name must start with "ow_".
func Attach(h Hook, program *ebpf.Program) (link.Link, error) {
	return link.AttachTCX(link.TCXOptions{Interface: h.index, Program: program, Attach: h.attachType()})
}

// load loads a program for a filter or for tcx.
func load(name string, code asm.Instructions) (*ebpf.Program, error) {
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.SchedCLS, Instructions: code, License: "Apache-2.0"})
	err = memlock.Explain(err)

	switch {
	case errors.Is(err, memlock.ErrExhausted):
		return nil, unsupported(err.Error())
	case errors.Is(err, unix.EPERM):
		return nil, unsupported("this process cannot load eBPF programs, which needs CAP_BPF or CAP_SYS_ADMIN outside a user namespace")
	case errors.Is(err, unix.ENOSYS):
		return nil, lacks(prereq.EBPF)
	case err != nil:
		return nil, fmt.Errorf("load an eBPF program: %w", err)
	}
	return program, nil
}

// checkTCX returns errNoTCX unless this process can attach tcx programs and recognize them later.
func checkTCX(h Hook) error {
	if _, err := programIDs(h); err != nil {
		return err
	}
	if _, err := nameOf(0); errors.Is(err, unix.EPERM) {
		return errNoTCX
	}
	return nil
}

// HasTCX reports whether this process can use tcx programs.
func HasTCX() bool {
	const loopback = 1
	return checkTCX(Ingress(loopback)) == nil
}

// attach attaches a program without a link, so that it stays until its device is deleted.
func attach(h Hook, program *ebpf.Program, position link.Anchor) error {
	err := link.RawAttachProgram(link.RawAttachProgramOptions{Target: h.index, Program: program, Attach: h.attachType(), Anchor: position})
	if errors.Is(err, unix.ERANGE) {
		return unsupported("the hook has no room for another tcx program")
	}
	if err != nil {
		return fmt.Errorf("attach a tcx program: %w", err)
	}
	return nil
}

// replace exchanges a program atomically, and without waiting for an RCU grace period.
func replace(h Hook, old Program, program *ebpf.Program) error {
	previous, err := ebpf.NewProgramFromID(old.id)
	if err != nil {
		return fmt.Errorf("replace tcx program %d: %w", old.id, err)
	}
	defer previous.Close()

	return attach(h, program, link.ReplaceProgram(previous))
}

func detach(h Hook, p Program) error {
	program, err := ebpf.NewProgramFromID(p.id)
	if err == nil {
		defer program.Close()
		err = link.RawDetachProgram(link.RawDetachProgramOptions{Target: h.index, Program: program, Attach: h.attachType()})
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("detach tcx program %d: %w", p.id, err)
	}
	return nil
}
