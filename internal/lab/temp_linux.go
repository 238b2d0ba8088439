package lab

import (
	"os"

	"golang.org/x/sys/unix"
)

// RoomyTemp returns a directory for temporary files. It prefers /dev/shm, if that has room for size
// bytes and allows programs. In a container, it usually does neither.
func RoomyTemp(size uint64) string {
	const shm = "/dev/shm"

	var fs unix.Statfs_t
	if unix.Statfs(shm, &fs) != nil || unix.Access(shm, unix.W_OK) != nil {
		return os.TempDir()
	}

	free := fs.Bavail * uint64(fs.Bsize)
	if free <= size || fs.Flags&unix.ST_NOEXEC != 0 {
		return os.TempDir()
	}
	return shm
}
