package status

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/overweave/overweave/examples/weaver/api"
)

// maxConflicts limits how many conflicts are listed individually. When two address rings merge, every
// container of a host can have a conflict at once.
const maxConflicts = 32

var (
	descConflicts = describe("weaver_conflicts", "Number of addresses, address ranges and peer names that have two owners.", "kind")
	descConflict  = describe("weaver_conflict_info", "A conflict and its two owners; at most 32 are listed.", "kind", "subject", "owner", "other_owner")
)

func collectConflicts(out chan<- prometheus.Metric, conflicts []api.Conflict) {
	counts := map[string]int{api.ConflictAddress: 0, api.ConflictRing: 0, api.ConflictPeerName: 0, api.ConflictTakeover: 0}
	var listed [][4]string
	for _, c := range conflicts {
		counts[c.Kind]++
		labels := [4]string{strings.ReplaceAll(c.Kind, " ", "_"), c.Subject, c.Owners[0], c.Owners[1]}
		for i, label := range labels { // an invalid label or a repeated series would fail the whole scrape
			labels[i] = strings.ToValidUTF8(label, "?")
		}
		if len(listed) < maxConflicts && !slices.Contains(listed, labels) {
			listed = append(listed, labels)
			gauge(out, descConflict, 1, labels[:]...)
		}
	}
	for kind, n := range counts {
		gauge(out, descConflicts, float64(n), strings.ReplaceAll(kind, " ", "_"))
	}
}
