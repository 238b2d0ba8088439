package check

import (
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/device"
)

// plainName matches the device names that need no quoting in a command.
var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

// outdated reports whether a problem says that forwarding is disabled although it is enabled now. The
// daemon reads the setting only every few seconds.
func outdated(p problem.Problem) bool {
	var setting string
	switch problems.FirewallSubject(p) {
	case traffic.SubjectForwarding4:
		setting = "ipv4/ip_forward"
	case traffic.SubjectForwarding6:
		setting = "ipv6/conf/all/forwarding"
	default:
		return false
	}

	return device.Sysctl(setting) == "1"
}

// reportsNoForwarding reports whether the daemon says that forwarding is disabled for an IP family.
func reportsNoForwarding(r api.Report, ipv6 bool) bool {
	subject := traffic.SubjectForwarding4
	if ipv6 {
		subject = traffic.SubjectForwarding6
	}

	return slices.ContainsFunc(problems.Of(r), func(p problem.Problem) bool { return problems.FirewallSubject(p) == subject })
}

// firewallFix returns the command that resolves a message from the daemon's firewall, or "" if none is known.
//
// Enabling IPv6 forwarding makes the kernel ignore router advertisements, which would take the default
// route away from most hosts. The command therefore first sets accept_ra=2 where that matters.
func firewallFix(subject traffic.Subject, text string) string {
	if subject != traffic.SubjectForwarding6 {
		return commandsIn(text)
	}
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V6, &netlink.Route{Protocol: unix.RTPROT_RA}, netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return ""
	}
	commands := []string{commandsIn(text)}
	for _, route := range routes {
		link, _ := device.LookupIndex(route.LinkIndex) // a device that was just removed has no setting
		setting := "net/ipv6/conf/" + link.Name + "/accept_ra"
		if value, _ := os.ReadFile("/proc/sys/" + setting); string(value) != "1\n" {
			continue
		}
		if !plainName.MatchString(link.Name) {
			return ""
		}
		commands = slices.Insert(commands, 0, "sysctl -w "+setting+"=2")
	}
	return strings.Join(slices.Compact(commands), " && ")
}
