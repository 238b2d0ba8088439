package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// neededSpace is several times what the quick tier's programs and files take at once.
const neededSpace = 2 << 30

// keepTempFilesInMemory sets TMPDIR to a directory in memory, unless the user has set it. On a disk,
// simulated hosts spend much of their time in fsync.
func keepTempFilesInMemory() {
	const memory = "/dev/shm"
	if os.Getenv("TMPDIR") == "" && suitsTests(memory) {
		_ = os.Setenv("TMPDIR", memory) // it fails only for an invalid name
	}
}

// suitsTests reports whether go test can build and run its programs in dir. In a container, /dev/shm is
// usually too small for that, and forbids programs.
func suitsTests(dir string) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || unix.Access(dir, unix.W_OK) != nil {
		return false
	}

	free := fs.Bavail * uint64(fs.Bsize)
	return fs.Flags&unix.ST_NOEXEC == 0 && free >= neededSpace
}
