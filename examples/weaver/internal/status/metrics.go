package status

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Metrics with the prefix weave_ have the names and help texts of Weave Net, so that existing dashboards work: section 10 of
// docs/protocol/weavenet-http-api.md. Disabled services have no series.
var (
	descConnections  = describe("weave_connections", "Number of peer-to-peer connections.", "state", "type", "encryption")
	descTerminations = describe("weave_connection_terminations_total", "Number of peer-to-peer connections terminated.")
	descIPs          = describe("weave_ips", "Number of IP addresses.", "state")
	descMaxIPs       = describe("weave_max_ips", "Size of IP address space used by allocator.")
	descDNSEntries   = describe("weave_dns_entries", "Number of DNS entries.")
	descUnreachable  = describe("weave_ipam_unreachable_count", "Number of unreachable peers.")
	descUnreachPct   = describe("weave_ipam_unreachable_percentage", "Percentage of IP addresses owned  by unreachable peers.")
	descAllocates    = describe("weave_ipam_pending_allocates", "Number of pending allocates.")
	descClaims       = describe("weave_ipam_pending_claims", "Number of pending claims.")
	descTroubles     = describe("weaver_ipam_troubles", "Problems in address allocation, by kind. All values are 0 on a healthy host.", "kind")
	descIPv6         = describe("weaver_ipv6_addresses", "IPv6 addresses that are allocated on this host, by state: current, or outdated if the range has changed.", "state")
	descRepairs      = describe("weaver_host_repairs_total", "Number of repairs to the host's devices, addresses and rules.")
	descGuardDrops   = describe("weaver_guard_dropped_frames_total", "Frames from workloads that were dropped because of a forged address, or as router advertisements.")
	descFaults       = describe("weaver_host_faults", "Number of differences from the configuration that could not be repaired yet.")
	descTracked      = describe("weaver_conntrack_entries", "Entries in the host's conntrack table.")
	descTrackedLimit = describe("weaver_conntrack_entries_limit", "Size of the host's conntrack table, at which new connections are dropped; 0 without conntrack.")
	descFrameDrops   = describe("weaver_frame_drops_total", "Frames that the switch did not forward, by reason.", "reason")
	descAllFlows     = describe("weave_flows", "Number of FastDP flows.")
	descFlows        = describe("weaver_datapath_flows", "Flows in the kernel's datapath, by purpose.", "kind")
	descDatapath     = describe("weaver_datapath_events_total", "Events in the kernel's datapath, such as flow misses.", "event")
	descLost         = describe("weaver_datapath_lost_total", "Frames without a flow that the kernel dropped because the daemon did not read them in time.")
	descXFRMErrors   = describe("weaver_xfrm_errors_total", "IPsec errors of the host's kernel, by their name in /proc/net/xfrm_stat.", "kind")
	descNames        = describe("weaver_dns_names", "DNS records in the whole cluster, by state.", "state")
	descNameFaults   = describe("weaver_dns_faults_total", "Invalid or refused DNS gossip, by kind.", "kind")
	descCacheEntries = describe("weaver_dns_cache_entries", "Upstream responses in the DNS cache.")
	descCacheBytes   = describe("weaver_dns_cache_bytes", "Size of the responses in the DNS cache.")
	descCacheEvicted = describe("weaver_dns_cache_evictions_total", "Responses removed from the full DNS cache before they expired.")
	descQuestions    = describe("weaver_dns_questions_total", "DNS queries, by outcome. The kind restricted counts the names that allow-to lists have denied.", "kind")
	descBlocked      = describe("weavenpc_blocked_connections_total", "Connection attempts blocked by policy controller.", "protocol", "dport")
	descPolicyErrors = describe("weavenpc_policy_enforcement_errors", "Policy enforcement errors.")
	descPolicyFaults = describe("weaver_policy_faults", "Failures that currently keep network policies from being enforced on this host.")
	descIsolated     = describe("weaver_policy_isolated_pods", "Pod addresses on this host that are isolated by network policies.")
	descLinkBytes    = describe("weaver_link_bytes_total", "Bytes of frames on the data path to a neighbour.", "peer", "host", "overlay", "direction")
	descLinkFrames   = describe("weaver_link_frames_total", "Frames on the data path to a neighbour; a GSO frame counts as one.", "peer", "host", "overlay", "direction")
	descLinkLost     = describe("weaver_link_lost_total", "Datagrams from a neighbour that were lost in transit.", "peer", "host", "overlay")
	descLinkDrops    = describe("weaver_link_drops_total", "Frames and datagrams that a data path has dropped.", "peer", "host", "overlay", "reason")
	descLinkQueue    = describe("weaver_link_congestion_total", "Frames from a neighbour that waited too long for a CPU, by signal: marked, dropped or overflow.", "peer", "host", "overlay", "signal")
	descPortQueue    = describe("weaver_port_congestion_total", "Frames from containers that waited too long for a CPU or the uplink, by signal: marked, dropped or overflow.", "signal")
	descLinkUp       = describe("weaver_link_up", "1 if frames to a neighbour go over this overlay.", "peer", "host", "overlay")
	descPathState    = describe("weaver_path_state", "1 for the state of the path to a neighbour, or to a peer with recent traffic: established, pending, relayed, tcp or unreachable.", "peer", "host", "state", "via")
	descPathReason   = describe("weaver_path_reason", "1 for the reason why that path was chosen: preferred, no_direct_path, pending, unanswered, costlier or nothing_works.", "peer", "host", "reason")
	descPathRTT      = describe("weaver_path_rtt_seconds", "Round-trip time of a measured path to a peer, without queueing, by role: active or alternate.", "peer", "host", "role")
	descPathLoss     = describe("weaver_path_loss_ratio", "Share of the recent probes of a measured path that got no answer, from 0 to 1, by role: active or alternate.", "peer", "host", "role")
	descLeaf         = describe("weaver_leaf", "1 if this host is a leaf.")
	descLinkRTT      = describe("weaver_link_rtt_seconds", "Last round-trip time of a data path.", "peer", "host", "overlay")
	descLinkMTU      = describe("weaver_link_mtu_bytes", "Largest container packet that a data path can carry.", "peer", "host", "overlay")
	descNAT          = describe("weaver_nat_type", "1 for the type of NAT in front of this host: none, cone, symmetric or unknown.", "type")
	descPortMapped   = describe("weaver_port_mapped", "With --port-mapping, 1 if the gateway forwards the UDP port to this host.")
	descPeers        = describe("weaver_peers", "Peers in the mesh, including this host, by state: live or failed. A failed peer is removed after about a minute.", "state")
	descStreams      = describe("weaver_streams", "Open streams between this host and other peers.")
	descStreamEvents = describe("weaver_stream_events_total", "Streams that were dialed, accepted, refused or failed, and segments that were retransmitted.", "event")
	descStreamBytes  = describe("weaver_stream_bytes_total", "Bytes of data on streams.", "direction")
	descChannelDrops = describe("weaver_gossip_drops_total", "Gossip messages dropped because a queue was full.", "channel")
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// MetricsHandler serves the metrics of the daemon and of the process. It calls report at each scrape.
func MetricsHandler(report func(api.Query) api.Report) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(collector{report}, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{})
}

// collector converts a report to metrics, at each scrape.
type collector struct{ report func(api.Query) api.Report }

// Describe implements [prometheus.Collector]. It sends no descriptions, because the series depend on the enabled services.
func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (c collector) Collect(out chan<- prometheus.Metric) {
	r := c.report(api.Query{Peers: true, Allocators: true, Problems: true, GuardDrops: true})
	collectConnections(out, r.Router)
	gauge(out, descPeers, float64(r.Router.LivePeers), "live")
	gauge(out, descPeers, float64(r.Router.FailedPeers), "failed")
	collectStreams(out, r.Router.Streams)
	collectProblems(out, r)
	collectConflicts(out, r.Conflicts)
	for _, conn := range r.Router.Connections {
		collectLinks(out, conn)
	}
	collectNAT(out, r)
	collectPaths(out, r)
	collectPresence(out, r)
	counter(out, descTerminations, float64(r.Router.Terminations))
	counter(out, descRepairs, float64(r.Bridge.Repairs))
	counter(out, descGuardDrops, float64(r.Bridge.GuardDrops))
	gauge(out, descFaults, float64(len(r.Bridge.Faults)))
	tracked, limit := conntrack.Usage()
	gauge(out, descTracked, float64(tracked))
	gauge(out, descTrackedLimit, float64(limit))
	collectQueue(out, descPortQueue, r.Switch.PortQueue)
	for reason, n := range r.Switch.Drops {
		counter(out, descFrameDrops, float64(n), reason)
	}
	for _, ch := range r.Router.Channels {
		counter(out, descChannelDrops, float64(ch.Dropped), ch.Name)
	}
	if r.Workloads != nil {
		collectWorkloads(out, r.Workloads)
	}
	if r.Datapath != nil {
		collectDatapath(out, r.Datapath)
	}
	if r.Encryption != nil {
		for kind, n := range r.Encryption.Errors {
			counter(out, descXFRMErrors, float64(n), kind)
		}
	}
	if r.IPAM != nil {
		collectIPAM(out, r.IPAM)
	}
	if r.IPv6 != nil {
		gauge(out, descIPv6, float64(r.IPv6.Active-len(r.IPv6.Outdated)), "current")
		gauge(out, descIPv6, float64(len(r.IPv6.Outdated)), "outdated")
	}
	if r.DNS != nil {
		collectDNS(out, r.DNS)
	}
	if r.Flows != nil {
		collectFlows(out, r.Flows)
	}
	if r.Policies != nil {
		gauge(out, descIsolated, float64(r.Policies.Isolated))
		gauge(out, descPolicyFaults, float64(len(r.Policies.Faults)))
		collectPolicyController(out, *r.Policies)
	}
}

// collectConnections counts connections. Each combination of state and type has a series with encryption and one without.
func collectConnections(out chan<- prometheus.Metric, m mesh.Status) {
	type series struct{ state, overlay, encryption string }
	counts := map[series]int{}
	count := func(state, overlay string, encrypted bool) {
		counts[series{state, overlay, "yes"}] += btoi(encrypted)
		counts[series{state, overlay, ""}] += btoi(!encrypted)
	}
	for _, c := range m.Connections {
		count(c.State, c.Link.Overlay, c.Encrypted)
	}
	for _, t := range m.Targets {
		if state, ok := targetState(t); ok && !t.Self { // alerts look for failed ones
			count(state, "unknown", false)
		}
	}
	for s, n := range counts {
		gauge(out, descConnections, float64(n), s.state, s.overlay, s.encryption)
	}
}

func collectStreams(out chan<- prometheus.Metric, s mesh.StreamStatus) {
	gauge(out, descStreams, float64(s.Open))
	counter(out, descStreamBytes, float64(s.SentBytes), "sent")
	counter(out, descStreamBytes, float64(s.ReceivedBytes), "received")
	for event, n := range map[string]uint64{
		"dialed": s.Dialed, "accepted": s.Accepted, "refused": s.Refused, "failed": s.Failed, "retransmitted": s.Retransmitted,
	} {
		counter(out, descStreamEvents, float64(n), event)
	}
}

// collectQueue writes the congestion signals of a fair queue.
func collectQueue(out chan<- prometheus.Metric, desc *prometheus.Desc, q overlay.QueueStatus, labels ...string) {
	for signal, n := range map[string]uint64{"marked": q.Marked, "dropped": q.Dropped, "overflow": q.Overflows} {
		counter(out, desc, float64(n), append(slices.Clip(labels), signal)...)
	}
}

// collectLinks writes the series of the overlays that a connection uses or has used.
func collectLinks(out chan<- prometheus.Metric, c mesh.ConnStatus) {
	state, via := c.State, ""
	if c.Via != 0 {
		via = cmp.Or(c.ViaNickname, c.Via.String())
	}
	if c.Via != 0 && state == "established" { // the relay is better than the direct path
		state = paths.Relayed
	}
	gauge(out, descPathState, 1, c.Name.String(), c.Nickname, state, via)

	for _, l := range c.Links {
		used := l.Overlay == c.Link.Overlay && (c.State == "established" || c.State == "tcp")
		if !used && l.Sent.Frames+l.Received.Frames == 0 {
			continue
		}
		labels := []string{c.Name.String(), c.Nickname, l.Overlay}
		with := func(more string) []string { return append(slices.Clone(labels), more) }
		counter(out, descLinkBytes, float64(l.Sent.Bytes), with("sent")...)
		counter(out, descLinkBytes, float64(l.Received.Bytes), with("received")...)
		counter(out, descLinkFrames, float64(l.Sent.Frames), with("sent")...)
		counter(out, descLinkFrames, float64(l.Received.Frames), with("received")...)
		counter(out, descLinkLost, float64(l.Lost), labels...)
		for reason, n := range l.Drops {
			counter(out, descLinkDrops, float64(n), with(reason)...)
		}
		collectQueue(out, descLinkQueue, l.Queue, labels...)
		gauge(out, descLinkUp, float64(btoi(used)), labels...)
		gauge(out, descLinkRTT, l.RTT.Seconds(), labels...)
		gauge(out, descLinkMTU, float64(l.MTU), labels...)
	}
}

// collectNAT writes the series of NAT traversal. A session has the same series as a connection.
func collectNAT(out chan<- prometheus.Metric, r api.Report) {
	if r.NAT != nil {
		gauge(out, descNAT, 1, r.NAT.Type)
	}
	if r.PortMapping != nil {
		gauge(out, descPortMapped, float64(btoi(r.PortMapping.External.IsValid())))
	}
	for _, p := range paths.Of(r) {
		if !p.Session || p.Connected {
			continue
		}
		c := mesh.ConnStatus{Name: p.Peer, Nickname: p.Nickname, State: p.Kind, Via: p.Relay, ViaNickname: p.Via, Link: p.Link}
		if p.Kind == paths.Direct {
			c.State = "established"
		}
		c.Links = append(c.Links, p.Link)
		collectLinks(out, c)
	}
}

// collectPaths writes the costs of the paths to neighbours and to peers with recent traffic. Series for all
// peers would grow with the square of the cluster's size.
func collectPaths(out chan<- prometheus.Metric, r api.Report) {
	gauge(out, descLeaf, float64(btoi(paths.IsLeaf(r))))

	for _, p := range paths.Of(r) {
		if p.Choice.Reason == "" || (!p.Connected && !p.Session) {
			continue
		}

		gauge(out, descPathReason, 1, p.Peer.String(), p.Nickname, p.Choice.Reason)
		for role, path := range map[string]vswitch.Path{"active": p.Choice.Best, "alternate": p.Choice.Alternate} {
			if path.RTT > 0 {
				gauge(out, descPathRTT, path.RTT.Seconds(), p.Peer.String(), p.Nickname, role)
				gauge(out, descPathLoss, path.Loss, p.Peer.String(), p.Nickname, role)
			}
		}
	}
}

func collectDatapath(out chan<- prometheus.Metric, s *snapshot.Datapath) {
	all := 0
	for kind, n := range s.Flows {
		gauge(out, descFlows, float64(n), kind)
		all += n
	}
	gauge(out, descAllFlows, float64(all))
	for event, n := range s.Counts {
		counter(out, descDatapath, float64(n), event)
	}
	counter(out, descLost, float64(s.Kernel.Lost))
}

func collectIPAM(out chan<- prometheus.Metric, s *ipam.Status) {
	gauge(out, descIPs, float64(s.ActiveIPs), "local-used")
	gauge(out, descMaxIPs, float64(s.RangeNumIPs))
	var peers int
	var ips uint64
	for _, p := range s.Peers {
		if !p.Reachable {
			peers++
			ips += p.IPs
		}
	}
	gauge(out, descUnreachable, float64(peers))
	gauge(out, descUnreachPct, 100*float64(ips)/float64(s.RangeNumIPs))
	gauge(out, descAllocates, float64(len(s.PendingAllocates)))
	gauge(out, descClaims, float64(len(s.PendingClaims)))
	for kind, n := range troubles(s) {
		gauge(out, descTroubles, float64(n), strings.ReplaceAll(kind, " ", "_"))
	}
}

func collectDNS(out chan<- prometheus.Metric, s *api.DNSStatus) {
	gauge(out, descDNSEntries, float64(s.Table.Own))
	gauge(out, descNames, float64(s.Table.Live), "live")
	gauge(out, descNames, float64(s.Table.Tombstones), "removed")
	for kind, n := range map[string]uint64{
		"malformed": s.Table.Malformed, "skewed": s.Table.Skewed, "bad_entries": s.Table.BadEntries,
		"unknown_origin": s.Table.UnknownOrigin, "refused": s.Table.Refused, "self_correction": s.Table.SelfCorrection,
	} {
		counter(out, descNameFaults, float64(n), kind)
	}
	for kind, n := range map[string]uint64{
		"asked": s.Server.Queries, "ignored": s.Server.Ignored, "malformed": s.Server.Malformed, "forwarded": s.Server.Forwarded,
		"failed": s.Server.Failed, "dropped": s.Server.Dropped, "refused": s.Server.Refused, "cached": s.Server.CacheHits,
		"restricted": s.Server.Restricted,
	} {
		counter(out, descQuestions, float64(n), kind)
	}
	gauge(out, descCacheEntries, float64(s.Server.CacheEntries))
	gauge(out, descCacheBytes, float64(s.Server.CacheBytes))
	counter(out, descCacheEvicted, float64(s.Server.CacheEvictions))
}

func gauge(out chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, escape.Strings(labels)...)
}

func counter(out chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, escape.Strings(labels)...)
}

// PolicyMetricsHandler serves only the metrics that Weave Net's policy controller serves on its own port.
func PolicyMetricsHandler(status func() enforce.Status) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(policyCollector(status))
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{})
}

type policyCollector func() enforce.Status

func (policyCollector) Describe(chan<- *prometheus.Desc)       {}
func (c policyCollector) Collect(out chan<- prometheus.Metric) { collectPolicyController(out, c()) }

func collectPolicyController(out chan<- prometheus.Metric, s enforce.Status) {
	counter(out, descPolicyErrors, float64(s.Errors))
	for b, n := range s.Blocked {
		counter(out, descBlocked, float64(n), b.Protocol, b.Port)
	}
}
