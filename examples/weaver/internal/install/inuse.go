package install

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
)

// These patterns match the flags on which something depends. Without such a flag, a workload would lose a
// protection, an address, its names or its routes, or this host would disagree with the cluster. Flags that
// only tune the daemon are not listed, nor are flags whose loss cuts the host off, which a Trial notices.
const (
	neededByBoth      = "db-prefix name ipalloc-range ipalloc-default-subnet ipv6 mtu dns-domain expose host-dns flow-records ipfix-collector"
	neededByWorkloads = neededByBoth + " *-guard network-policies exempt-secondary-interfaces no-masq* routes dns-listen-address dns-allow resolv-conf" +
		" proxy listen tls* docker-api http-addr weave-addr no-multicast-snooping max-port-macs allow-workload-peers"
	neededByPeers = neededByBoth + " operator-key ipalloc-reclaim-after advertise port-mapping no-discovery"
)

// DroppedInUse returns a description of each flag that next omits although something depends on it.
// running is the report of the daemon with the old options, or nil if that daemon does not run.
func DroppedInUse(old, next Options, running *api.Report) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(old.Flags)) {
		if next.Has(name) {
			continue
		}
		if why := use(name, running); why != "" {
			list = append(list, fmt.Sprintf("%s (%s)", strings.Join(old.Flags[name], " "), why))
		}
	}
	return list
}

// use says what depends on a flag, or returns "".
func use(flag string, running *api.Report) string {
	byWorkloads := matches(neededByWorkloads, flag)
	byPeers := matches(neededByPeers, flag)

	switch {
	case !byWorkloads && !byPeers:
		return ""
	case running == nil:
		return "the daemon is not running, so it may be in use"
	case byWorkloads && len(running.Attachments) > 0:
		return "this host has workloads"
	case byPeers && len(paths.Of(*running)) > 0:
		return "this host is part of a cluster"
	}
	return ""
}

func matches(patterns, name string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		match, _ := path.Match(pattern, name) // the patterns are valid
		return match
	})
}
