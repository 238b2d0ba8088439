package install

import (
	"encoding/json"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// Keep makes the snapshot available to [Service.Snapshot] until the result is closed or this process
// exits. The snapshot may contain passwords, so it never reaches a disk, and other users cannot open it.
func (s Snapshot) Keep() (io.Closer, error) {
	fd, err := unix.MemfdCreate(snapshotName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}

	f := os.NewFile(uintptr(fd), snapshotName)
	if err := json.NewEncoder(f).Encode(s); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
