package device

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// neighbourSettings is the directory with the limits of the kernel's neighbour table. All network namespaces share the table, and
// only the initial one has these files.
const neighbourSettings = "/proc/sys/net/ipv4/neigh/default"

// neighbourLimits are the values that Docker sets for its overlay networks. The highest limit is raised first, so that they are
// always in order.
var neighbourLimits = []struct {
	name  string
	value int
}{{"gc_thresh3", 65536}, {"gc_thresh2", 49152}, {"gc_thresh1", 8192}}

// EnsureNeighbours raises the limits of the kernel's neighbour table if it may be too small for a number of addresses in one
// subnet. It returns the changes, such as "gc_thresh3=65536". It does not lower limits, and does nothing if they are not visible
// in this network namespace.
func EnsureNeighbours(addresses int) (changed []string, err error) {
	return ensureNeighbours(neighbourSettings, addresses)
}

// EnsureNeighbours6 is like [EnsureNeighbours] for the IPv6 table, and for a subnet of any size.
func EnsureNeighbours6() (changed []string, err error) {
	return ensureNeighbours(strings.Replace(neighbourSettings, "ipv4", "ipv6", 1), neighbourLimits[0].value)
}

func ensureNeighbours(folder string, addresses int) (changed []string, err error) {
	for i, limit := range neighbourLimits {
		path := filepath.Join(folder, limit.name)
		text, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) {
			return changed, nil
		}
		if err != nil {
			return changed, fmt.Errorf("read neighbour limit: %w", err)
		}
		now, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil {
			return changed, fmt.Errorf("read neighbour limit %s: %w", path, err)
		}
		if i == 0 && addresses <= now {
			return nil, nil
		}
		if now >= limit.value {
			continue
		}
		if err := os.WriteFile(path, []byte(strconv.Itoa(limit.value)), 0); err != nil {
			family := "ipv4"
			if strings.Contains(folder, "ipv6") {
				family = "ipv6"
			}
			return changed, fmt.Errorf("raise neighbour limit: %w; run `sysctl -w net.%s.neigh.default.%s=%d`", err, family, limit.name, limit.value)
		}
		changed = append(changed, fmt.Sprintf("%s=%d", limit.name, limit.value))
	}
	return changed, nil
}
