package check

import (
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/firewall"
)

// outdated reports whether a message says that forwarding is disabled although it is enabled now. The
// daemon reads the setting only every few seconds.
func outdated(text string) bool {
	setting := map[string]string{firewall.ForwardingDisabled: "ipv4/ip_forward", firewall.ForwardingDisabled6: "ipv6/conf/all/forwarding"}[text]
	value, _ := os.ReadFile("/proc/sys/net/" + setting) // fails for other messages
	return string(value) == "1\n"
}

// firewallFix returns the command that resolves a message from the daemon's firewall, or "" if none is known.
//
// Enabling IPv6 forwarding makes the kernel ignore router advertisements, which would take the default
// route away from most hosts. The command therefore first sets accept_ra=2 where that matters.
func firewallFix(text string) string {
	if text != firewall.ForwardingDisabled6 {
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
