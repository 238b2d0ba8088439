package steer

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/memlock"
)

// maxFragmented is the number of fragmented packets whose ports are remembered. An entry is needed only
// until the packet's last fragment has passed, but each CPU reserves up to 128 free entries.
const maxFragmented = 4096

// Attach installs the steering program on the TAP device of a queue's file descriptor. The program lasts
// as long as the device. Loading it requires CAP_BPF or CAP_SYS_ADMIN in the initial user namespace.
func Attach(queue int) error {
	fragments, err := createMap()
	if err != nil {
		return fmt.Errorf("create eBPF map: %w", memlock.Explain(err))
	}
	defer unix.Close(fragments)
	steering, err := loadProgram(program(fragments))
	if err != nil {
		return fmt.Errorf("load eBPF program: %w", memlock.Explain(err))
	}
	defer unix.Close(steering)
	return os.NewSyscallError("TUNSETSTEERINGEBPF", unix.IoctlSetPointerInt(queue, unix.TUNSETSTEERINGEBPF, steering))
}

func createMap() (fd int, err error) {
	return bpf(unix.BPF_MAP_CREATE, &struct{ kind, keySize, valueSize, entries uint32 }{
		kind: unix.BPF_MAP_TYPE_LRU_HASH, keySize: 8, valueSize: 8, entries: maxFragmented,
	})
}

func loadProgram(code []instruction) (fd int, err error) {
	license := new(byte) // an empty string; the program calls no helper that demands a license
	var pinner runtime.Pinner
	defer pinner.Unpin()
	pinner.Pin(&code[0])
	pinner.Pin(license)
	return bpf(unix.BPF_PROG_LOAD, &struct {
		kind, length  uint32
		code, license uint64
	}{
		kind:    unix.BPF_PROG_TYPE_SOCKET_FILTER,
		length:  uint32(len(code)),
		code:    uint64(uintptr(unsafe.Pointer(&code[0]))),
		license: uint64(uintptr(unsafe.Pointer(license))),
	})
}

// bpf runs a command that returns a file descriptor. The request is the beginning of union bpf_attr.
func bpf[T any](command uintptr, request *T) (fd int, err error) {
	for {
		result, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(request)), unsafe.Sizeof(*request))
		switch errno {
		case 0:
			return int(result), nil
		case unix.EAGAIN: // a signal interrupted the verifier
		default:
			return -1, errno
		}
	}
}
