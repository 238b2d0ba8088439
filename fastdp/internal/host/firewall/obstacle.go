package firewall

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A trafficSpec is a [traffic.Spec] with the methods that evaluate rules and write commands.
type trafficSpec traffic.Spec

// viaInterface reports whether the packets reach the host on its interface in a named network.
// Traffic between the containers stays on the bridge.
func (t trafficSpec) viaInterface() bool { return t.Interface != "" && t.Kind != traffic.Bridged }

// device returns the name of the device on which the IP hooks see the containers' packets.
func (t trafficSpec) device() string {
	if t.viaInterface() {
		return t.Interface
	}
	return t.Bridge
}

// devices returns the device for a command. In a named network, that is a pattern which ends in
// the firewall's wildcard, so that the command also serves the networks that are created later.
// Accepting their traffic does not connect them, because our own table still drops those packets.
func (t trafficSpec) devices(wildcard string) string {
	if t.viaInterface() {
		return netmac.HostPrefix + wildcard
	}
	return t.Bridge
}

const dnsPort = 53

// Undecided starts the text of a [Trouble] with [traffic.SubjectUndecided].
const Undecided = "cannot tell whether the firewall accepts "

// qualified returns the text that follows the kind of the traffic in a message. It does not name a
// network, so that a rule which drops the traffic of many networks is reported once.
func (t trafficSpec) qualified(parts ...string) string {
	if t.viaInterface() {
		parts = append([]string{"in named networks"}, parts...)
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, ", ") + ")"
}

// plainName matches the names that need no quoting in a shell or in nft.
var plainName = regexp.MustCompile(`^[A-Za-z_][\w.-]*$`)

// commands joins one command for each of the arguments.
func commands(format string, args ...string) string {
	list := make([]string, len(args))
	for i, arg := range args {
		list[i] = fmt.Sprintf(format, arg)
	}
	return strings.Join(list, " && ")
}

// forPeers fills in a format with each protocol and port range that peers use. Firewalls differ in
// the character between the ends of a range.
func (t trafficSpec) forPeers(format, through, esp string) []string {
	list := []string{fmt.Sprintf(format, "tcp", fmt.Sprint(t.Port)), fmt.Sprintf(format, "udp", fmt.Sprint(t.Port, through, t.Port+1))}
	if t.ESP {
		list = append(list, esp)
	}
	return list
}

// forDNS fills in a format with each protocol and port of the DNS server.
func (t trafficSpec) forDNS(format string) []string {
	return []string{fmt.Sprintf(format, "udp", t.Port), fmt.Sprintf(format, "tcp", t.Port)}
}

// firewalldFix changes both the running and the permanent configuration. Reloading instead would
// discard the runtime settings of the administrator and of other programs.
func (t trafficSpec) firewalldFix() string {
	if t.viaInterface() {
		return t.firewalldZoneFix()
	}

	change := "--zone=trusted --change-interface=" + t.Bridge
	switch {
	case t.Kind == traffic.FromPeers:
		change = strings.Join(t.forPeers("--add-port=%[2]s/%[1]s", "-", ""), " ")
	case t.Kind == traffic.ToDNS: // Docker fails to start if its bridge was moved to another zone
		family := map[bool]string{false: "ipv4", true: "ipv6"}[t.IPv6]
		change = strings.Join(t.forDNS("--add-rich-rule='rule family="+family+" source address="+t.Subnet.Masked().String()+" port protocol=%s port=%d accept'"), " ")
	}
	changes := []string{strings.TrimSpace(change)}
	if t.Kind == traffic.FromPeers && t.ESP {
		changes = append(changes, "--add-protocol=esp")
	}
	return commands("firewall-cmd %[1]s && firewall-cmd --permanent %[1]s", changes...)
}

// firewalldZoneFix creates a zone for the host's interfaces in named networks, because the zone "trusted"
// would open all of the host's ports to them. The target accepts forwarded packets, and the rich rule
// applies only to packets for the host. firewalld cannot create a zone without a reload.
func (t trafficSpec) firewalldZoneFix() string {
	const create = "(firewall-cmd -q --permanent --new-zone=weaver || true)" // the zone may exist

	changes := []string{"--add-rich-rule='rule priority=32767 reject'", "--add-service=dns"}
	if t.Kind == traffic.ToDNS && t.Port != dnsPort {
		changes = append(changes, strings.Join(t.forDNS("--add-port=%[2]d/%[1]s"), " "))
	}
	changes = append(changes, "--set-target=ACCEPT", "--change-interface="+t.devices("+"))

	return create + " && " + commands("firewall-cmd --permanent --zone=weaver %s", changes...) + " && firewall-cmd --reload"
}

// ufwFix is only needed for input, because Ensure accepts forwarded traffic in ufw's table.
func (t trafficSpec) ufwFix() string {
	if t.Kind == traffic.ToDNS {
		return fmt.Sprintf("ufw allow in on %s to any port %d", t.devices("+"), t.Port)
	}
	return commands("ufw allow %s", t.forPeers("%[2]s/%[1]s", ":", "proto esp from any to any")...)
}

// iptablesFix returns commands for one of the iptables programs. Their tables must not be changed with
// nft, because iptables refuses to list rules that it cannot parse.
func (t trafficSpec) iptablesFix(program string) string {
	// Without the comment, these rules would be taken for Weave Net's, and removed with them.
	forward := program + " -I FORWARD %s -m comment --comment allow-" + t.Bridge + " -j ACCEPT"

	in, out := "-i "+t.devices("+"), "-o "+t.devices("+")
	switch t.Kind {
	case traffic.Bridged:
		return commands(forward, in+" "+out)
	case traffic.Routed:
		return commands(forward, in, out+" -m conntrack --ctstate RELATED,ESTABLISHED")
	case traffic.ToDNS:
		matches := t.forDNS(in + " -p %s --dport %d")
		if t.IPv6 {
			matches = append(matches, in+" -p icmpv6 --icmpv6-type 135", in+" -p icmpv6 --icmpv6-type 136")
		}
		return commands(program+" -I INPUT %s -j ACCEPT", matches...)
	}
	return commands(program+" -I INPUT %s -j ACCEPT", t.forPeers("-p %s --dport %s", ":", "-p esp")...)
}

// nftFix returns commands for a chain, which is given as "family table chain".
func (t trafficSpec) nftFix(chain string) string {
	in, out := `iifname "`+t.devices("*")+`"`, `oifname "`+t.devices("*")+`"`
	var matches []string
	switch t.Kind {
	case traffic.Bridged:
		matches = []string{in + " " + out}
	case traffic.Routed:
		matches = []string{in, out + " ct state established,related"}
	case traffic.ToDNS:
		if matches = t.forDNS(in + " %s dport %d"); t.IPv6 {
			matches = append(matches, in+" icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }")
		}
	case traffic.FromPeers:
		matches = t.forPeers("%s dport %s", "-", "meta l4proto 50") // the name "esp" needs /etc/protocols
	}
	return commands("nft 'insert rule "+chain+" %s accept'", matches...)
}
