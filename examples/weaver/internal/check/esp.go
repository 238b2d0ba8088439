package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
)

// espAlignment is the multiple of bytes to which ESP pads a packet. Apart from that padding, an encrypted
// kernel tunnel has the same overhead as sleeve2.
const espAlignment = 4

// minDropped keeps a few corrupted packets on a new tunnel from causing a warning.
const minDropped = 20

// usesESP reports whether the preferred link of a connection is an encrypted kernel tunnel.
func usesESP(r api.Report, conn mesh.ConnStatus) bool {
	return r.Encryption != nil && conn.Encrypted && len(conn.Links) > 0 && strings.HasPrefix(conn.Links[0].Overlay, fastdp.Name)
}

// checkESP explains the faults of encrypted kernel tunnels with the kernel's counters, which it compares
// before and after the links were observed.
func checkESP(c *Config, first api.Report, settled func() observation) []Result {
	if first.Encryption == nil {
		return nil
	}
	blocked := hostnet.UnencryptedDrops(c.Bridge)
	o := settled()
	if o.Encryption == nil { // the daemon was restarted meanwhile
		return nil
	}
	return judgeESP(c, first.Encryption, o, hostnet.UnencryptedDrops(c.Bridge) > blocked)
}

// judgeESP implements checkESP. bypassed is true if the firewall has had to drop unencrypted packets.
func judgeESP(c *Config, before *snapshot.Encryption, o observation, bypassed bool) (list []Result) {
	warn := func(format string, args ...any) {
		list = append(list, Result{Check: "encryption", State: Warning, Text: fmt.Sprintf(format, args...)})
	}
	for _, t := range o.Encryption.Tunnels {
		if all := t.Dropped + t.Received; t.Dropped >= minDropped && 100*t.Dropped >= all {
			warn("the kernel has dropped %d of %d ESP packets from %s, because they were corrupted or reordered beyond the replay window; "+
				"look for a long queue on that host's uplink", t.Dropped, all, t.Remote)
		}
	}
	var silent []string
	for _, conn := range o.Router.Connections {
		if usesESP(o.Report, conn) && o.links[conn.Name].confirmed() && conn.State == "established" && degraded(conn) && isProbed(o, conn) {
			silent = append(silent, hostOf(conn))
		}
	}
	switch errs := risingErrors(before, o.Encryption); {
	case bypassed:
		warn("this host's kernel does not apply the daemon's IPsec policies, so the daemon's firewall rules drop the tunnel packets; " +
			"look for the sysctl disable_xfrm on the uplink, and for the policies of another VPN in 'ip xfrm policy'")
	case len(silent) > 0 && errs != "":
		warn("the ESP tunnel to %s is down, and this host's kernel counts IPsec errors (%s); look for another program that uses IPsec",
			strings.Join(silent, ", "), errs)
	case len(silent) > 0:
		warn("the ESP tunnel to %s is down, although UDP works; allow ESP (IP protocol 50) between the hosts, "+
			"and UDP port %d in the hosts' own firewalls, and run this check at the other end", strings.Join(silent, ", "), c.Port+1)
	}
	return list
}

// isProbed reports whether a connection's tunnel has its keys and fits the path, so that probes should pass.
func isProbed(o observation, conn mesh.ConnStatus) bool {
	tooLarge := conn.Link.MTU > 0 && espMTU(conn.Link.MTU) < o.Bridge.MTU
	return !tooLarge && slices.ContainsFunc(o.Encryption.Tunnels, func(t snapshot.Tunnel) bool { return t.Peer == conn.Name && t.SPI != 0 })
}

// espMTU returns the MTU of an ESP tunnel on a path on which sleeve2 has the given MTU.
func espMTU(sleeve int) int { return sleeve - sleeve%espAlignment }

// risingErrors describes the kernel's error counters that have grown.
func risingErrors(before, now *snapshot.Encryption) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(now.Errors)) {
		if n := now.Errors[name]; n > before.Errors[name] {
			list = append(list, fmt.Sprintf("%s +%d", name, n-before.Errors[name]))
		}
	}
	return strings.Join(list, ", ")
}
