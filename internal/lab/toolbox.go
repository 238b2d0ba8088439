package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"
)

// errLocked is returned for files that another process has locked.
var errLocked = errors.New("locked by another process")

// Browser is the name of the browser for tests of web pages, and of its Debian package.
const Browser = "chromium-headless-shell"

// Toolbox returns the directory in the user's cache with the guest kernel and the programs that tests need besides Go. Command
// runtests fills it. The directory "bin" contains the programs, and "root" the unpacked packages.
func Toolbox() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("directory for programs that tests need: %w", err)
	}
	return filepath.Join(cache, "overweave", "lab"), nil
}

// FindTool returns the path of a program of another project, either installed or in the toolbox.
func FindTool(program string) (string, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		return path, nil
	}
	dir, cacheErr := Toolbox()
	if cacheErr != nil {
		return "", err
	}
	path, cacheErr = exec.LookPath(filepath.Join(dir, "bin", program))
	if cacheErr != nil {
		return "", err
	}
	return path, nil
}

// UseToolbox adds the programs in the toolbox to the search path of this process and its children, after those of the system.
func UseToolbox() error {
	dir, err := Toolbox()
	if err != nil {
		return err
	}
	return os.Setenv("PATH", os.Getenv("PATH")+string(filepath.ListSeparator)+filepath.Join(dir, "bin"))
}

// FindFile returns the path of a file that belongs to a program of another project, given its path in an installation.
func FindFile(installed string) string {
	if _, err := os.Stat(installed); err == nil {
		return installed
	}
	dir, err := Toolbox()
	if err != nil {
		return installed
	}
	return filepath.Join(dir, "root", installed)
}

// LockGuests waits until at most as many other processes of this user have guests as there are processors, and counts the caller among them
// until it closes the file. Guests wait half of the time, but many at once take longer than one after the other.
func LockGuests() (*os.File, error) {
	for {
		f, _, err := lockSlot("guest", runtime.NumCPU()+1)
		if !errors.Is(err, errLocked) {
			return f, err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// lockSlot locks the first free one of n slots that the processes of this user share, until the file is closed. It returns errLocked if
// none is free.
func lockSlot(kind string, n int) (f *os.File, slot int, err error) {
	dir, err := Toolbox()
	if err != nil {
		return nil, 0, err
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return nil, 0, err
	}
	for slot := range n {
		if f, err := tryLockFile(fmt.Sprintf("%s-%s-%d.lock", dir, kind, slot)); !errors.Is(err, errLocked) {
			return f, slot, err
		}
	}
	return nil, 0, errLocked
}
