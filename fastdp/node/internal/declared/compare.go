package declared

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/backup"
)

// compare records the result for an item that exists. It ignores empty differences.
func (r *run) compare(item string, differences []string) {
	differences = filter(differences, func(text string) bool { return text != "" })
	if len(differences) == 0 {
		r.report(item, backup.Unchanged, "")
		return
	}
	r.report(item, backup.Differs, strings.Join(differences, "; "))
}

// difference describes how a field differs from the backup, or returns "".
func difference[T string | bool](key string, now, saved T) string {
	if now == saved {
		return ""
	}
	return fmt.Sprintf("%s is %#v, but %#v in the backup", key, now, saved)
}

// setText formats a list whose order does not matter.
func setText[T any](list []T) string {
	var texts []string
	for _, element := range list {
		texts = append(texts, fmt.Sprint(element))
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), ",")
}

// workloadDifferences ignores the device, whose options each request to attach may change. It also
// ignores a MAC address or a gateway that the backup leaves to the node.
func workloadDifferences(now, saved backup.Workload) []string {
	list := []string{
		difference("allowFrom", now.AllowFrom.String(), saved.AllowFrom.String()),
		difference("allowTo", now.AllowTo.String(), saved.AllowTo.String()),
		difference("tap", now.TAP, saved.TAP),
		difference("movable", now.Movable, saved.Movable),
		difference("network", now.Network, saved.Network),
		difference("addresses", setText(now.Addresses), setText(saved.Addresses)),
		difference("mac", now.MAC, cmp.Or(saved.MAC, now.MAC)),
		difference("names", setText(now.Names), setText(saved.Names)),
		difference("service", now.Service, saved.Service),
		difference("defaultRoute", now.DefaultRoute, saved.DefaultRoute),
		difference("fallbackRoute", now.FallbackRoute, saved.FallbackRoute),
		difference("routes", now.Routes, saved.Routes),
		difference("hairpin", now.Hairpin, saved.Hairpin),
		difference("router", now.Router, saved.Router),
		difference("allowAddresses", setText(now.AllowAddresses), setText(saved.AllowAddresses)),
	}

	if saved.Gateway.IsValid() && now.Gateway != saved.Gateway {
		list = append(list, fmt.Sprintf("its gateway is not %s", saved.Gateway))
	}
	if !maps.Equal(now.Labels, saved.Labels) {
		list = append(list, "it has other labels")
	}
	return list
}

// routeDifferences ignores additional closed subnets, which the routes of other networks cause.
func routeDifferences(now, saved backup.Route) []string {
	list := []string{
		difference("noMasquerade", now.NoMasquerade, saved.NoMasquerade),
		difference("inbound", now.Inbound, saved.Inbound),
	}

	for _, p := range saved.Closed {
		if !slices.Contains(now.Closed, p) {
			list = append(list, fmt.Sprintf("%s is not closed", p))
		}
	}
	return list
}
