package daemontest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// ownPID stands for the process ID of a command that has not started yet; see [ResolveListenPID].
const ownPID = "self"

// A DescriptorStore stands in for systemd's file descriptor store of one service. It reads the
// notifications only when a method is called, and is not safe for concurrent use.
type DescriptorStore struct {
	t      *testing.T
	path   string
	socket int
	files  []*os.File // each is named by its FDNAME
}

// NewDescriptorStore returns an empty store, which is closed when the test ends.
func NewDescriptorStore(t *testing.T) *DescriptorStore {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	must(t, err)
	s := &DescriptorStore{t: t, path: filepath.Join(labtest.TempDir(t), "notify"), socket: socket}
	t.Cleanup(func() {
		s.Empty()
		_ = unix.Close(socket)
	})
	must(t, unix.Bind(socket, &unix.SockaddrUnix{Name: s.path}))
	return s
}

// Supervise gives a command the notification socket and the stored files, as "systemctl restart" would.
// The command's program must call [ResolveListenPID].
func (s *DescriptorStore) Supervise(cmd *exec.Cmd) {
	cmd.Env = append(cmd.Environ(), "NOTIFY_SOCKET="+s.path)
	if names := s.Names(); len(names) > 0 {
		cmd.ExtraFiles = slices.Clone(s.files)
		cmd.Env = append(cmd.Env, "LISTEN_PID="+ownPID, "LISTEN_FDS="+strconv.Itoa(len(names)), "LISTEN_FDNAMES="+strings.Join(names, ":"))
	}
}

// ResolveListenPID sets LISTEN_PID in a program that a DescriptorStore supervises. systemd does that
// between fork and exec, which Go cannot, and a guest kernel has no shell that could.
func ResolveListenPID() {
	if os.Getenv("LISTEN_PID") == ownPID {
		_ = os.Setenv("LISTEN_PID", strconv.Itoa(os.Getpid())) // the name is valid
	}
}

// Add stores a file under its name, as another release of the service might have done.
func (s *DescriptorStore) Add(f *os.File) {
	s.receive()
	s.files = append(s.files, f)
}

// Names returns the names of the stored files.
func (s *DescriptorStore) Names() (names []string) {
	s.receive()
	for _, f := range s.files {
		names = append(names, f.Name())
	}
	return names
}

// Empty closes the stored files, as "systemctl stop" does.
func (s *DescriptorStore) Empty() {
	s.receive()
	descriptor.Close(s.files)
	s.files = nil
}

func (s *DescriptorStore) receive() {
	text, control := make([]byte, 4096), make([]byte, 4096)
	for {
		n, controlLen, _, _, err := unix.Recvmsg(s.socket, text, control, unix.MSG_CMSG_CLOEXEC)
		if err == unix.EAGAIN {
			return
		}
		must(s.t, err)
		messages, err := unix.ParseSocketControlMessage(control[:controlLen])
		must(s.t, err)
		s.handle(string(text[:n]), messages)
	}
}

func (s *DescriptorStore) handle(notification string, messages []unix.SocketControlMessage) {
	fields := map[string]string{}
	for line := range strings.SplitSeq(notification, "\n") {
		key, value, _ := strings.Cut(line, "=")
		fields[key] = value
	}
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		must(s.t, err)
		for _, fd := range fds {
			if fields["FDSTORE"] == "1" {
				s.files = append(s.files, os.NewFile(uintptr(fd), fields["FDNAME"]))
			} else {
				_ = unix.Close(fd)
			}
		}
	}
	if fields["FDSTOREREMOVE"] == "1" {
		s.files = slices.DeleteFunc(s.files, func(f *os.File) bool { return f.Name() == fields["FDNAME"] && f.Close() == nil })
	}
}
