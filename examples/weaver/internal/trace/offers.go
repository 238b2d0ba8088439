package trace

import (
	"strings"

	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// explainOffers adds a point, and returns true, if the packet is for a port that this host does not offer to the
// sender's named network.
func (a *Agent) explainOffers(e *explanation, r watchRequest) (dropped bool) {
	d := a.decide(r)
	if !d.Denied || !strings.HasPrefix(d.Workload, overlayip.HostNetworkPrefix) {
		return false
	}

	e.add(Point{Kind: Policy, Name: "host's ports", Text: d.Reason, Fault: d.Reason})
	return true
}
