package api

import (
	"github.com/overweave/overweave/fastdp/snapshot"
)

// FlowStatus describes the flow records of a host.
type FlowStatus struct {
	Recorder snapshot.Recorder
	Export   *snapshot.Exporter `json:",omitempty"` // nil if no collector is configured
	Rules    []RuleStats        `json:",omitempty"` // the rules that have applied to pods on this host
}

// RuleStats counts the traffic that one rule of a network policy has allowed, or that the policy has
// denied. Packets and bytes include both directions of a connection.
type RuleStats struct {
	// Policy is "namespace/name", "tier/name" for a cluster-wide policy, or "other"
	// for all rules beyond the first 1,000 on a host.
	Policy string `json:"policy"`
	// Direction is "ingress" or "egress".
	Direction string `json:"direction"`
	// Rule is the position in the policy's list for the direction, starting at 1. It is 0 for
	// connections that were denied because no rule allowed them.
	Rule int `json:"rule"`
	// Name and Action are set for the rules of cluster-wide policies; see flowlog.Rule.
	Name        string `json:"name,omitempty"`
	Action      string `json:"action,omitempty"`
	Connections uint64 `json:"connections"`
	// Packets and Bytes count the traffic of those connections.
	Packets uint64 `json:"packets"`
	Bytes   uint64 `json:"bytes"`
}
