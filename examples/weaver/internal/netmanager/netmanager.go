// Package netmanager finds out whether systemd-networkd or NetworkManager configures the daemon's devices.
package netmanager

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/kernel/device"
)

// A manager is a program that configures every network device that matches its settings. With a
// catch-all setting, it runs DHCP on our devices, removes them from the bridge or deletes their addresses.
type manager struct {
	name    string
	comm    string         // the name of its process, which the kernel cuts to 15 bytes
	states  string         // the directory with a state file for each device index
	managed *regexp.Regexp // matches the state file of a device that it manages
	fix     string         // the command that excludes devices, given the bridge and the patterns
	risk    string         // the side effect of fix, if it has any
	prefix  string         // of each pattern
	between string         // the patterns
}

var managers = []manager{
	{
		name: "systemd-networkd", comm: "systemd-network", states: "/run/systemd/netif/links",
		managed: regexp.MustCompile(`(?m)^ADMIN_STATE=(configuring|configured|failed)$`), between: " ",
		fix: `mkdir -p /etc/systemd/network && printf '[Match]\nName=%[2]s\n[Link]\nUnmanaged=yes\n' > /etc/systemd/network/00-overweave-%[1]s.network && networkctl reload`,
		risk: "Reloading systemd-networkd can reconfigure the uplink, especially with netplan. That removes the addresses and routes " +
			"of other programs, such as keepalived. A reboot can replace the reload.",
	},
	{
		name: "NetworkManager", comm: "NetworkManager", states: "/run/NetworkManager/devices",
		managed: regexp.MustCompile(`(?m)^managed=true$`), prefix: "interface-name:", between: ";",
		fix: `mkdir -p /etc/NetworkManager/conf.d && printf '[keyfile]\nunmanaged-devices+=%[2]s\n' > /etc/NetworkManager/conf.d/overweave-%[1]s.conf && nmcli general reload conf`,
	},
}

// devicePatterns match the container ports, the host's veth pairs in named networks, and most other devices.
var devicePatterns = []string{"vethwe*", "vethwh*", "ow-????????"}

func hasPattern(name string) bool {
	return slices.ContainsFunc(devicePatterns, func(pattern string) bool { ok, _ := filepath.Match(pattern, name); return ok })
}

// plainName matches the device names that need no quoting in a command or in a manager's settings.
var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

// A Finding describes how one running network manager treats the daemon's devices.
type Finding struct {
	Manager string
	Managed []string // the devices that it configures, sorted; if there are none, Fix and Risk are empty
	Fix     string   // a shell command that excludes the devices, unless their names would need quoting
	Risk    string   // what the administrator should know before excluding them
}

// String summarizes the finding in one line.
func (f Finding) String() string {
	if len(f.Managed) == 0 {
		return f.Manager + " leaves the overlay's devices alone"
	}

	devices := strings.Join(f.Managed, ", ")
	if len(f.Managed) > 4 {
		devices = fmt.Sprintf("%s, %d more", strings.Join(f.Managed[:3], ", "), len(f.Managed)-3)
	}
	return fmt.Sprintf("%s manages %s, and may run DHCP there or detach containers; mark the overlay's devices as unmanaged", f.Manager, devices)
}

// Inspect returns a finding for each network manager that runs in this network namespace. It considers
// the existing devices of the daemon with the given bridge.
func Inspect(bridge string) (list []Finding) {
	links, err := device.Links()
	if err != nil {
		return nil // the daemon reports that it cannot read the devices
	}

	ours := ownDevices(links, bridge)
	for _, m := range managers {
		if root := rootOf(m.comm); root != "" {
			list = append(list, m.check(root, bridge, ours))
		}
	}
	return list
}

// ownDevices returns the devices that the daemon has created for a bridge.
func ownDevices(links []device.Link, bridge string) []device.Link {
	return slices.DeleteFunc(links, func(l device.Link) bool {
		owner, _ := l.Made()
		return owner != bridge && !hasPattern(l.Name)
	})
}

// check reads the manager's state files below its root directory.
func (m manager) check(root, bridge string, ours []device.Link) Finding {
	f := Finding{Manager: m.name}

	patterns, plain := slices.Clone(devicePatterns), plainName.MatchString(bridge)
	for _, l := range ours {
		if state, _ := os.ReadFile(filepath.Join(root, m.states, fmt.Sprint(l.Index))); m.managed.Match(state) {
			f.Managed = append(f.Managed, l.Name)
		}
		if !hasPattern(l.Name) {
			patterns, plain = append(patterns, l.Name), plain && plainName.MatchString(l.Name)
		}
	}
	if len(f.Managed) == 0 {
		return f
	}

	slices.Sort(f.Managed)
	f.Risk = m.risk
	if plain {
		f.Fix = fmt.Sprintf(m.fix, bridge, m.prefix+strings.Join(patterns, m.between+m.prefix))
	}
	return f
}

// rootOf returns the root directory of a process with the given name in the calling thread's network
// namespace, or "". The state files of a manager in another namespace describe other devices.
func rootOf(comm string) string {
	here, err := os.Readlink("/proc/thread-self/ns/net")
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range processes {
		if name, _ := os.ReadFile(dir + "/comm"); err == nil && string(name) == comm+"\n" {
			if there, _ := os.Readlink(dir + "/ns/net"); there == here {
				return dir + "/root"
			}
		}
	}
	return ""
}
