package check

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/host/device"
)

// A manager is a program that configures every network device that matches its settings. With a
// catch-all setting, it runs DHCP on our devices, removes them from the bridge or deletes their addresses.
type manager struct {
	name    string
	comm    string         // the name of its process, which the kernel cuts to 15 bytes
	states  string         // the directory with a state file for each device index
	managed *regexp.Regexp // matches the state file of a device that it manages
	fix     string         // the command that excludes devices, given the bridge and the patterns
	prefix  string         // of each pattern
	between string         // the patterns
}

var managers = []manager{
	{
		name: "systemd-networkd", comm: "systemd-network", states: "/run/systemd/netif/links",
		managed: regexp.MustCompile(`(?m)^ADMIN_STATE=(configuring|configured|failed)$`), between: " ",
		fix: `mkdir -p /etc/systemd/network && printf '[Match]\nName=%[2]s\n[Link]\nUnmanaged=yes\n' > /etc/systemd/network/00-overweave-%[1]s.network && networkctl reload`,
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

// checkManagers warns if a network manager configures the devices of the running daemon.
func checkManagers(_ context.Context, c *Config) (list []Result) {
	links, err := device.Links()
	if err != nil {
		return nil // the daemon reports that it cannot read the devices
	}
	ours := ownDevices(links, c.Bridge)
	for _, m := range managers {
		if root := rootOf(m.comm); root != "" {
			list = append(list, m.check(root, c.Bridge, ours)...)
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
func (m manager) check(root, bridge string, ours []device.Link) []Result {
	var managed []string
	patterns, plain := slices.Clone(devicePatterns), plainName.MatchString(bridge)
	for _, l := range ours {
		if state, _ := os.ReadFile(filepath.Join(root, m.states, fmt.Sprint(l.Index))); m.managed.Match(state) {
			managed = append(managed, l.Name)
		}
		if !hasPattern(l.Name) {
			patterns, plain = append(patterns, l.Name), plain && plainName.MatchString(l.Name)
		}
	}
	if len(managed) == 0 {
		return []Result{{Check: "devices", State: OK, Text: m.name + " leaves the overlay's devices alone"}}
	}
	slices.Sort(managed)
	if len(managed) > 4 {
		managed = append(managed[:3], fmt.Sprintf("%d more", len(managed)-3))
	}
	r := Result{Check: "devices", State: Warning, Text: fmt.Sprintf(
		"%s manages %s, and may run DHCP there or detach containers; mark the overlay's devices as unmanaged", m.name, strings.Join(managed, ", "))}
	if plain {
		r.Fix = fmt.Sprintf(m.fix, bridge, m.prefix+strings.Join(patterns, m.between+m.prefix))
	}
	return []Result{r}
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
