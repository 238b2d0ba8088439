package trace

import (
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/capture"
)

// peerPortFault returns why this host's IP stack would not accept the packet of a trace from the overlay, or "" if
// the packet is not for a guarded peer port.
func (a *Agent) peerPortFault(r watchRequest) string {
	if a.GuardedPeerPort == nil {
		return ""
	}
	port := a.GuardedPeerPort()
	if port == 0 {
		return ""
	}

	connects := r.Number == capture.TCP && r.Port == port
	sendsFrames := r.Number == capture.UDP && (r.Port == port || r.Port == port+1)
	if !connects && !sendsFrames {
		return ""
	}
	return fmt.Sprintf("port %d is for peers, which need no password here, so workloads must not reach it; set a password, or pass --allow-workload-peers", r.Port)
}

// explainPeerPorts adds a point, and returns true, if this host is the destination or its gateway, and drops the packet.
func (a *Agent) explainPeerPorts(e *explanation, report api.Report, r watchRequest) (dropped bool) {
	fault := a.peerPortFault(r)
	if fault == "" {
		return false
	}

	if to, found := a.attachment(report, r.To.Addr); found && isWorkload(report, to) {
		return false
	}
	if from, found := a.attachment(report, r.From.Addr); found && !isWorkload(report, from) { // the host's own packet
		return false
	}

	e.add(Point{Kind: Policy, Name: "peer ports", Text: fault, Fault: fault})
	return true
}

// isWorkload reports whether a result of Agent.attachment is not the host itself.
func isWorkload(report api.Report, att api.Attachment) bool {
	return att.Port != report.Bridge.Name && !isHost(att)
}
