package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/fastdp/snapshot"
)

var (
	descHosts         = describe("weaver_hosts", "Other hosts, by presence: present, detached, forwarding, unreachable, away or gone.", "presence")
	descHostsMissing  = describe("weaver_hosts_missing", "Hosts that are not present, apart from hosts that are gone and leaves without routes or backends.")
	descPresence      = describe("weaver_presence", "1 for the presence of a host that is not present, is a neighbour, or has recent traffic.", "peer", "host", "presence")
	descPresenceSince = describe("weaver_presence_since_timestamp_seconds", "Unix time at which that presence began, unless that was before the daemon started.", "peer", "host", "presence")
)

// peerStates are the states that have a series even while no host is in them.
var peerStates = []snapshot.PeerState{snapshot.PeerPresent, snapshot.PeerDetached, snapshot.PeerForwarding, snapshot.PeerUnreachable, snapshot.PeerAway, snapshot.PeerGone}

// collectPresence writes how present the other hosts are.
func collectPresence(out chan<- prometheus.Metric, r api.Report) {
	counts := map[snapshot.PeerState]int{}
	missing := 0
	for _, p := range paths.Of(r) {
		counts[p.State]++
		missing += btoi(p.Missing())

		// Series for all present peers would grow with the square of the cluster's size.
		if p.Present() && !p.Connected && !p.Session {
			continue
		}

		labels := []string{p.Peer.String(), p.Nickname, string(p.State)}
		gauge(out, descPresence, 1, labels...)
		if !p.Since.IsZero() {
			gauge(out, descPresenceSince, float64(p.Since.Unix()), labels...)
		}
	}

	gauge(out, descHostsMissing, float64(missing))
	for _, state := range peerStates {
		gauge(out, descHosts, float64(counts[state]), string(state))
	}
}

// absentSummary returns a line for each host that is not present.
func absentSummary(r api.Report) (lines string) {
	for _, p := range paths.Of(r) {
		if !p.Present() {
			lines += field("Absent", named(p.Peer, p.Nickname)+", "+p.Presence())
		}
	}
	return lines
}
