package namespace

import (
	"errors"
	"fmt"
	"os"
	"regexp"
)

// containerIDs matches the container IDs that Docker, containerd and CRI-O use in the names of control groups.
var containerIDs = regexp.MustCompile(`[0-9a-f]{64}`)

// ContainerID returns the ID of the container in which a process runs, or "" if it is not in a container.
func ContainerID(pid int) string {
	groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)) // the process may have exited
	ids := containerIDs.FindAllString(string(groups), -1)
	if len(ids) == 0 {
		return ""
	}
	return ids[len(ids)-1]
}

// Gone reports whether the path of a network namespace no longer exists. The namespace itself may still
// exist under another path.
func Gone(path string) bool {
	ns, err := Open(path)
	if err == nil {
		_ = ns.Close()
	}
	return errors.Is(err, ErrNotFound)
}
