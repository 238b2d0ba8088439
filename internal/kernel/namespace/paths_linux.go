package namespace

import (
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// Paths returns the paths that may lead to network namespaces: first the names and Docker's sandboxes, and
// then one path for each other process, in the order of their IDs. It yields the process ID too, or 0.
// It reads only a few directories, however many processes there are.
func Paths() iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		for _, dir := range slices.Concat(netNSDirs, []string{"/run/docker/netns"}) {
			names := entries(dir)
			slices.Sort(names)
			for _, name := range names {
				if !yield(filepath.Join(dir, name), 0) {
					return
				}
			}
		}
		var processes []int
		own := os.Getpid()
		for _, name := range entries("/proc") {
			pid, err := strconv.Atoi(name)
			if err == nil && pid != own { // our main thread may be visiting a namespace
				processes = append(processes, pid)
			}
		}
		slices.Sort(processes)
		for _, pid := range processes {
			if !yield("/proc/"+strconv.Itoa(pid)+"/ns/net", pid) {
				return
			}
		}
	}
}

// entries returns the names in a directory, which need not exist.
func entries(path string) []string {
	dir, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0)
	return names
}
