package status

import (
	"fmt"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
)

var (
	descRecorded    = describe("weaver_flow_records_total", "Connections that were recorded, except denied connections.")
	descRecordDrops = describe("weaver_flow_events_dropped_total", "Conntrack events and denied packets that were not recorded, because they arrived too fast.")
	descExported    = describe("weaver_ipfix_records_total", "IPFIX data records, by outcome: exported or dropped.", "outcome")
	descRuleConns   = describe("weaver_policy_connections_total", "Connections of this host's pods that a rule allowed or denied, or that a policy denied for lack of a rule.", ruleLabels...)
	descRulePackets = describe("weaver_policy_packets_total", "Packets of the connections that a rule allowed or a policy denied, in both directions.", ruleLabels...)
	descRuleBytes   = describe("weaver_policy_bytes_total", "Bytes of the connections that a rule allowed or a policy denied, in both directions.", ruleLabels...)
	ruleLabels      = []string{"policy", "direction", "rule"}
)

func collectFlows(out chan<- prometheus.Metric, s *api.FlowStatus) {
	counter(out, descRecorded, float64(s.Recorder.Recorded))
	counter(out, descRecordDrops, float64(s.Recorder.Dropped))
	if s.Export != nil {
		counter(out, descExported, float64(s.Export.Exported), "exported")
		counter(out, descExported, float64(s.Export.Dropped), "dropped")
	}
	for _, r := range s.Rules {
		rule := strconv.Itoa(r.Rule)
		if r.Rule == 0 {
			rule = "denied"
		}
		counter(out, descRuleConns, float64(r.Connections), r.Policy, r.Direction, rule)
		counter(out, descRulePackets, float64(r.Packets), r.Policy, r.Direction, rule)
		counter(out, descRuleBytes, float64(r.Bytes), r.Policy, r.Direction, rule)
	}
}

func flowSummary(s *api.FlowStatus) string {
	state := "starting"
	if s.Recorder.Recording {
		state = "recording"
	} else if s.Recorder.Fault != "" {
		state = "not recording"
	}
	text := field("Service", "flow records") + field("Status", state) +
		field("Recorded", fmt.Sprintf("%d (%d events dropped)", s.Recorder.Recorded, s.Recorder.Dropped))
	if s.Export != nil {
		text += field("Exported", fmt.Sprintf("%d (%d records dropped)", s.Export.Exported, s.Export.Dropped))
	}
	return text + trouble(problems.Texts(problems.OfFlows(*s))...)
}
