package status

import (
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
)

// WeaveNetSummaryQuery selects what [WeaveNetSummary] needs.
var WeaveNetSummaryQuery = api.Query{Peers: true, Allocators: true}

// WeaveNetSummary is like [Summary], but prints only the lines that Weave Net prints. The proxy
// argument lists the addresses of the Docker API proxy, and is nil if the proxy is disabled.
func WeaveNetSummary(r api.Report, proxy []string) string {
	blocks := []string{field("Version", r.Version+" (version check update disabled)"), routerSummary(r)}
	if r.IPAM != nil {
		blocks = append(blocks, field("Service", "ipam")+field("Status", r.IPAM.State)+
			field("Range", r.IPAM.Range)+field("DefaultSubnet", r.IPAM.DefaultSubnet))
	}
	if r.DNS != nil {
		var upstreams []netip.Addr
		for _, u := range r.DNS.Upstreams {
			upstreams = append(upstreams, u.Addr())
		}
		blocks = append(blocks, field("Service", "dns")+field("Domain", r.DNS.Domain)+field("Upstream", listOrNone(upstreams))+
			field("TTL", int(r.DNS.TTL/time.Second))+field("Entries", r.DNS.Table.Live))
	}
	if proxy != nil {
		blocks = append(blocks, field("Service", "proxy")+field("Address", strings.Join(proxy, ", ")))
	}
	return strings.Join(blocks, "\n")
}

// WeaveNetPart formats one part of the status, with only the lines that Weave Net prints. The
// result service is false if the part belongs to a disabled service, and known is false if no part
// has that name.
func WeaveNetPart(r api.Report, part string) (text string, service, known bool) {
	switch part {
	case "connections":
		return connectionLines(r, false), true, true
	case "peers":
		return peerLines(r, false), true, true
	case "ipam":
		if r.IPAM == nil {
			return "", false, true
		}
		return spaceLines(r), true, true
	case "dns":
		if r.DNS == nil {
			return "", false, true
		}
	}
	section, known := Parts[part]
	if !known {
		return "", false, false
	}
	return section.Text(r), true, true
}
