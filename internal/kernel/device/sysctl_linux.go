package device

import (
	"bytes"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/ethtool"
)

// These settings are optional improvements. Errors are ignored, because some kernels lack the files, and containers often may not
// write them.

// ignoreRouterAdvertisements prevents the host from using IPv6 routers on the overlay.
func ignoreRouterAdvertisements(device string) Changes {
	return sysctl("ipv6/conf", device, "accept_ra", "0")
}

// hastenNeighbours shortens the timeouts after which a changed MAC address of a neighbour is detected.
func hastenNeighbours(device string) Changes { return hasten("ipv4/neigh", device) }

func hasten(group, device string) Changes {
	return sysctls(group, device, setting{"base_reachable_time", "5"}, setting{"delay_first_probe_time", "2"}, setting{"ucast_solicit", "1"})
}

// skipDAD turns duplicate address detection off, because the link-local address is derived from a unique
// MAC address. Each probe would be flooded to all hosts, and a router cannot resolve neighbours while its
// address is tentative.
func skipDAD(device string) { sysctl("ipv6/conf", device, "accept_dad", "0") }

// stayOut disables IPv6 on a device that only passes frames to and from a bridge.
func stayOut(device string) Changes { return sysctl("ipv6/conf", device, "disable_ipv6", "1") }

// sysctl changes a setting of a device if it differs.
func sysctl(group, device, key, value string) Changes {
	return sysctls(group, device, setting{key, value})
}

type setting struct{ key, value string }

// sysctls is like sysctl for several settings. It looks up their directory only once, because the kernel compares
// the path with the directories of all namespaces. With 500 containers, that takes 0.3 ms.
func sysctls(group, device string, settings ...setting) (done Changes) {
	dir, err := os.OpenRoot(filepath.Join("/proc/sys/net", group, device))
	if err != nil {
		return nil
	}
	defer dir.Close()
	for _, s := range settings {
		is, err := dir.ReadFile(s.key)
		if err == nil && string(bytes.TrimSpace(is)) != s.value && dir.WriteFile(s.key, []byte(s.value), 0) == nil {
			done = append(done, s.key+" "+s.value)
		}
	}
	return done
}

// noChecksumOffload disables checksum offload of a device, and with it segmentation offload. The kernel then computes checksums
// and segments GSO frames before it passes them to the device.
func noChecksumOffload(device string) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return failed(err, "setting offloads of %s", device)
	}
	defer unix.Close(fd)
	return failed(ethtool.SetChecksums(fd, device, false), "turning checksum offload of %s off", device)
}

// Sysctl returns a sysctl below /proc/sys/net, or "" if it does not exist.
func Sysctl(path string) string {
	value, _ := os.ReadFile("/proc/sys/net/" + path)
	return string(bytes.TrimSpace(value))
}
