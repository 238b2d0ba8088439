package docker

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/internal/format/textfile"
)

// Docker 28 writes the IPv4 address from any IPAM plugin to /etc/hosts in its IPv4-mapped form, ::ffff:10.32.0.1.
// Programs that look up their own host name then get an IPv6 address, and announce it to their clients.

const (
	// dataRootKey stores Docker's data directory, because Docker answers no requests while it restarts containers
	// after its own start. For the same reason, the daemon finds a container's file by its content.
	dataRootKey = "docker/dataRoot"
	// maxHostsFile limits the size of a file, which the container can write to.
	maxHostsFile = 1 << 20
	// maxHostsAge is more than the time between Docker's change to a file and its next call of the driver.
	maxHostsAge = time.Minute
)

// hostsFiles corrects the files that Docker mounts as /etc/hosts.
type hostsFiles struct{ node core.Records }

// SetDataRoot implements [engine.Networks].
func (n *network) SetDataRoot(dir string) error {
	if dir == n.hostsFiles.dataRoot() {
		return nil
	}
	return n.core.Save(dataRootKey, dir)
}

func (h hostsFiles) dataRoot() (dir string) {
	_, _ = h.node.Load(dataRootKey, &dir) // an invalid record counts as missing
	return dir
}

// unmap corrects the entry that Docker has just written for an address. It returns the path of the file, or ""
// if no file has such an entry.
func (h hostsFiles) unmap(addr netip.Addr) (string, error) {
	root := h.dataRoot()
	if root == "" || !addr.Is4() {
		return "", nil
	}
	containers, err := os.ReadDir(filepath.Join(root, "containers"))
	if errors.Is(err, fs.ErrNotExist) { // the daemon runs in a container without that directory
		return "", nil
	}
	mapped := netip.AddrFrom16(addr.As16()).String() + "\t"
	var newest string
	since := time.Now().Add(-maxHostsAge)
	for _, c := range containers {
		path := filepath.Join(root, "containers", c.Name(), "hosts")
		info, failed := os.Lstat(path)
		if failed != nil || info.ModTime().Before(since) {
			continue
		}
		// A stopped container may have had the address before, so the newest file counts.
		if lines, _ := readHosts(path); lastEntry(lines, mapped) >= 0 {
			newest, since = path, info.ModTime()
		}
	}
	if newest == "" {
		return "", err
	}
	return newest, editHosts(newest, mapped, func(line string) string { return strings.TrimPrefix(line, "::ffff:") })
}

// removeHostsEntry removes an entry that unmap has corrected, which Docker no longer recognizes.
func removeHostsEntry(path string, addr netip.Addr) error {
	return editHosts(path, addr.String()+"\t", func(string) string { return "" })
}

func readHosts(path string) ([]string, error) {
	text, err := textfile.ReadRegular(path, maxHostsFile)
	return slices.Collect(strings.Lines(string(text))), err
}

// lastEntry returns the index of the last line with a prefix, or -1. Earlier lines are from --add-host.
func lastEntry(lines []string, prefix string) int {
	for i, line := range slices.Backward(lines) {
		if strings.HasPrefix(line, prefix) {
			return i
		}
	}
	return -1
}

// editHosts replaces the last line with a prefix. It writes in place, because the container has the file mounted.
func editHosts(path, prefix string, edit func(line string) string) error {
	lines, err := readHosts(path)
	i := lastEntry(lines, prefix)
	if err != nil || i < 0 {
		return err
	}
	lines[i] = edit(lines[i])
	text := strings.Join(lines, "")
	file, err := os.OpenFile(path, os.O_WRONLY, 0) // without O_TRUNC, a running container never reads an empty file
	if err != nil {
		return err
	}
	if _, err = file.WriteString(text); err == nil {
		err = file.Truncate(int64(len(text)))
	}
	return errors.Join(err, file.Close())
}
