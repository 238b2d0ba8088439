package handover

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
)

type socket struct{ *net.UDPConn }

func (s socket) Files() ([]*os.File, error) { return descriptor.Dup(s.UDPConn) }

func resumeSocket(files []*os.File) (socket, error) {
	conn, err := descriptor.UDPConn(files[0])
	return socket{conn}, err
}

func newSocket() (socket, error) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	return socket{conn}, err
}

func newHandover(t testing.TB) *os.File {
	f, err := New()
	require.NoError(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

func load(t testing.TB, file *os.File) *Store {
	s, err := Load(file, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// use opens a socket through the store, closes it again, and returns its inode.
func use(t testing.TB, s *Store, name string) uint64 {
	conn, err := Open(s, name, resumeSocket, newSocket)
	require.NoError(t, err)
	defer conn.Close()
	files, err := conn.Files()
	require.NoError(t, err)
	defer descriptor.Close(files)
	info, err := files[0].Stat()
	require.NoError(t, err)
	return info.Sys().(*syscall.Stat_t).Ino
}

func TestQueuesBetweenRuns(t *testing.T) {
	file := newHandover(t)
	s := load(t, file)
	first, err := Open(s, "a", resumeSocket, newSocket)
	require.NoError(t, err)
	addr := first.LocalAddr()
	require.NoError(t, errors.Join(first.Close(), s.Close()))

	client, err := net.Dial("udp4", addr.String())
	require.NoError(t, err)
	defer client.Close()
	_, err = client.Write([]byte("x"))
	require.NoError(t, err)

	s = load(t, file)
	second, err := Open(s, "a", resumeSocket, newSocket)
	require.NoError(t, err)
	defer second.Close()
	require.NoError(t, second.SetDeadline(time.Now().Add(time.Minute)))
	n, err := second.Read(make([]byte, 10))
	require.NoError(t, err)
	require.Equal(t, 1, n)
}

// TestReleasesBeforeOpening uses a pipe, whose reader sees the end of the file when the last writer is closed.
func TestReleasesBeforeOpening(t *testing.T) {
	var pipe [2]int
	require.NoError(t, unix.Pipe2(pipe[:], unix.O_NONBLOCK|unix.O_CLOEXEC))
	defer unix.Close(pipe[0])
	file, writer := newHandover(t), os.NewFile(uintptr(pipe[1]), "pipe")
	s := load(t, file)
	require.NoError(t, errors.Join(s.add(entry{"a", []*os.File{writer}}), writer.Close(), s.Close()))

	s = load(t, file)
	_, err := unix.Read(pipe[0], make([]byte, 1))
	require.Equal(t, unix.EAGAIN, err)
	conn, err := Open(s, "a", resumeSocket, func() (socket, error) {
		_, err := unix.Read(pipe[0], make([]byte, 1))
		require.NoError(t, err, "the rejected file is still open")
		return newSocket()
	})
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}

func TestRandomOperations(t *testing.T) {
	file, random := newHandover(t), rand.New(rand.NewPCG(1, 2))
	s := load(t, file)
	inodes, unclaimed := map[string]uint64{}, map[string]bool{}
	forget := func(match func(name string) bool) {
		maps.DeleteFunc(inodes, func(name string, _ uint64) bool { return match(name) })
		maps.DeleteFunc(unclaimed, func(name string, _ bool) bool { return match(name) })
	}
	for range 1000 {
		name := fmt.Sprint(random.IntN(2), random.IntN(8))
		switch op := random.IntN(20); {
		case op < 12:
			inode := use(t, s, name)
			require.Equal(t, unclaimed[name], inode == inodes[name], "only the first Open of a run resumes")
			inodes[name] = inode
			delete(unclaimed, name)
		case op < 16:
			s.Drop(name)
			forget(func(other string) bool { return other == name })
		case op < 17:
			s.DropOutdated(name[:1], name)
			forget(func(other string) bool { return other[0] == name[0] && other != name })
		default:
			require.NoError(t, s.Close())
			s = load(t, file)
			for name := range inodes {
				unclaimed[name] = true
			}
		}
		require.Equal(t, inodes[name] != 0, s.Has(name))
		require.ElementsMatch(t, slices.Collect(maps.Keys(unclaimed)), s.Unclaimed(""))
	}
	s.Clear()
	require.Empty(t, s.queue.receiveAll())
}

func TestLimit(t *testing.T) {
	s := load(t, newHandover(t))
	files := slices.Repeat([]*os.File{os.Stdin}, maxEntryFiles)
	for i := range maxFiles / maxEntryFiles {
		require.NoError(t, s.add(entry{fmt.Sprint(i), files}))
	}
	use(t, s, "beyond")
	require.False(t, s.Has("beyond"))
	s.Drop("0")
	use(t, s, "beyond")
	require.True(t, s.Has("beyond"))
}

func TestRejectsOtherFiles(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	dir, err := os.Open(t.TempDir())
	require.NoError(t, err)
	files := []*os.File{dir, os.NewFile(uintptr(pair[0]), "a"), os.NewFile(uintptr(pair[1]), "b")}
	defer descriptor.Close(files)
	for _, f := range files {
		_, err := Load(f, nil)
		require.ErrorContains(t, err, "not a handover")
	}
}

func TestNilAndClosedStores(t *testing.T) {
	file := newHandover(t)
	closed := load(t, file)
	use(t, closed, "kept")
	require.NoError(t, closed.Close())
	for _, s := range []*Store{nil, closed} {
		use(t, s, "a")
		s.Drop("kept")
		s.Clear()
		require.False(t, s.Has("a"))
	}
	require.Equal(t, []string{"kept"}, load(t, file).Unclaimed(""))
}

// FuzzLoad checks that an entry of another release, however malformed, hides no other entry.
func FuzzLoad(f *testing.F) {
	f.Add("name", uint8(1))
	f.Add("good", uint8(1))
	f.Add("", uint8(0))
	f.Add("empty", uint8(0))
	f.Add("many", uint8(maxEntryFiles+1))
	f.Add(string(make([]byte, maxName+1)), uint8(1))
	f.Fuzz(func(t *testing.T, name string, files uint8) {
		file := newHandover(t)
		s := load(t, file)
		inode := use(t, s, "good")
		_ = s.queue.send(entry{name, slices.Repeat([]*os.File{os.Stdin}, int(files))}) // the kernel has limits too
		s = load(t, file)
		require.Equal(t, inode, use(t, s, "good"))
		s.Clear()
		require.Empty(t, s.queue.receiveAll())
	})
}
