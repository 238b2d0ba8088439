package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam"
)

func ipamText(r api.Report) string {
	switch {
	case r.IPAM == nil && r.IPv6 == nil:
		return "address allocation is disabled\n"
	case r.IPAM == nil:
		return blockLine(r)
	}
	text := spaceLines(r)
	if text == "" {
		return OneLine(r.IPAM.State) + "\n" // there is no address ring yet
	}
	if why := r.IPAM.ReclaimOff; why != "" {
		text += fmt.Sprintf("Reclaim of unreachable peers is disabled: %s\n", OneLine(why))
	}
	return text + blockLine(r)
}

// spaceLines returns a line for each peer with address space, none if there is no address ring.
func spaceLines(r api.Report) string {
	peers := slices.Clone(r.IPAM.Peers)
	slices.SortStableFunc(peers, func(x, y ipam.PeerSpace) int { // this peer first
		return -cmp.Compare(btoi(x.Peer == r.Router.Name), btoi(y.Peer == r.Router.Name))
	})
	var b strings.Builder
	for _, p := range peers {
		note := ""
		switch {
		case p.Peer == r.Router.Name:
			note = fmt.Sprintf("(%d active)", r.IPAM.ActiveIPs)
		case !p.Reachable:
			note = "- unreachable!"
		}
		share := 100 * float64(p.IPs) / float64(r.IPAM.RangeNumIPs)
		fmt.Fprintf(&b, "%-37s %8d IPs (%04.1f%% of total) %s\n", named(p.Peer, p.Nickname), p.IPs, share, note)
	}
	return b.String()
}

// troubleNames are the names of some troubles in texts. Metrics keep those that they have always had.
var troubleNames = map[string]string{"twin": "duplicate peer name", "suspect": "ring not confirmed", "in doubt": "unverified", "lost": "lost addresses"}

// troubles returns the conditions of the allocator that an operator should know, by name. Those that do not apply are 0.
func troubles(s *ipam.Status) map[string]int {
	return map[string]int{
		"cut off": btoi(s.CutOff), "fenced": btoi(s.Fenced), "suspect": btoi(s.Suspect), "twin": btoi(s.DuplicateName),
		"store error": btoi(s.StoreError != ""), "lost": len(s.Lost), "disputes": len(s.Disputes), "faults": len(s.Faults),
		"strays": len(s.Strays), "reclaiming": len(s.Reclaiming), "in doubt": len(s.InDoubt),
	}
}

// ipamTroubles returns lines with the troubles and with the addresses that containers must no longer use, "" if there are none.
func ipamTroubles(s *ipam.Status) string {
	var list []string
	for kind, n := range troubles(s) {
		if n > 0 {
			list = append(list, fmt.Sprintf("%s (%d)", cmp.Or(troubleNames[kind], kind), n))
		}
	}
	text := ""
	if len(list) > 0 {
		slices.Sort(list)
		text = field("Trouble", strings.Join(list, ", "))
	}
	if s.NotGiving != "" && len(s.Peers) > 0 {
		text += field("NoneGiven", s.NotGiving)
	}
	var reasons []string
	for _, f := range s.Faults {
		if !slices.Contains(reasons, f.Reason) { // usually it is the same for all
			reasons = append(reasons, f.Reason)
			text += field("Fault", f.Reason)
		}
	}
	for _, h := range s.Lost {
		text += field("Lost", fmt.Sprintf("%v of %s: restart it", h.Addr, h.Owner))
	}
	return text
}
