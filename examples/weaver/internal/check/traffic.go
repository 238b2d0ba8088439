package check

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/mesh"
)

// checkFirewall reads the rules of a host on which no daemon runs. Without a bridge no packets can be
// sent, so it only warns.
func checkFirewall(_ context.Context, c *Config) []Result {
	list := slices.Concat(
		suspect(traffic.Spec{Kind: traffic.Bridged, Bridge: c.Bridge}),
		suspect(traffic.Spec{Kind: traffic.FromPeers, Bridge: c.Bridge, IPv6: c.Host.Is6(), Port: c.Port, ESP: c.Protection != nil && c.Protection.Password}))
	if len(list) == 0 {
		return []Result{{Check: "firewall", State: OK, Text: "no rule is known to block the overlay; check again while the daemon runs to send test packets"}}
	}
	return list
}

// checkTraffic has the daemon send test packets, and reports what happened to them.
func checkTraffic(ctx context.Context, c *Config, r api.Report) (list []Result) {
	var tests []probe.Result
	deadline, _ := ctx.Deadline() // Run has set it
	err := c.Client.Call(ctx, http.MethodPost, "/probe?timeout="+time.Until(deadline).Round(time.Millisecond).String(), nil, &tests)
	if err != nil && ctx.Err() != nil {
		return []Result{c.inconclusive("traffic", "whether test packets arrive")}
	} else if err != nil {
		return append(checkFirewall(ctx, c), Result{Check: "traffic", State: Warning, Text: "the daemon sent no test packets: " + err.Error()})
	}
	list = judgeTests(c, r, tests)
	for _, subnet := range r.Bridge.Firewall.Exposed {
		routed := traffic.Spec{Kind: traffic.Routed, Bridge: c.Bridge, IPv6: subnet.Addr().Is6(), Subnet: subnet.Masked()}
		if !slices.ContainsFunc(tests, func(t probe.Result) bool { return t.Traffic == routed }) {
			list = append(list, suspect(routed)...)
		}
	}
	list = append(list, suspectNetworks(c, r, tests)...)
	if !c.Range6.IsValid() {
		list = append(list, suspectIPv6(c.Bridge)...)
	}
	return list
}

// suspectNetworks warns about rules that drop the routed traffic of named networks, in each IP version
// for which that traffic could not be tested. One network stands for all of them.
func suspectNetworks(c *Config, r api.Report, tests []probe.Result) (list []Result) {
	covered := map[bool]bool{} // the key is true for IPv6
	for _, t := range tests {
		if t.Network != "" && t.Traffic.Kind == traffic.Routed {
			covered[t.Traffic.IPv6] = true
		}
	}

	for _, host := range probe.Exposures(r) {
		for _, addr := range host.Addresses {
			t := traffic.Spec{Kind: traffic.Routed, Bridge: c.Bridge, Interface: host.Interface, IPv6: addr.Addr().Is6(), Subnet: addr.Masked()}
			if !covered[t.IPv6] {
				covered[t.IPv6] = true
				list = append(list, suspect(t)...)
			}
		}
	}
	return list
}

// suspectIPv6 warns about firewalls that seem to drop IPv6, and only IPv6, between containers. It is for
// hosts that allocate no IPv6 addresses: containers still have link-local addresses, and may add others.
func suspectIPv6(bridge string) []Result {
	both, _ := hostnet.Obstacles(traffic.Spec{Kind: traffic.Bridged, Bridge: bridge}) // checkPeerPorts reports unreadable rules
	list := slices.DeleteFunc(suspect(traffic.Spec{Kind: traffic.Bridged, Bridge: bridge, IPv6: true}), func(r Result) bool {
		return r.Fix == "" || slices.ContainsFunc(both, func(o traffic.Obstacle) bool { return o.Fix == r.Fix })
	})
	for i := range list {
		list[i].Text += " that use IPv6"
	}
	return list
}

// checkOverrides names the administrator's denials that the daemon's rules keep from taking effect.
func checkOverrides(_ context.Context, c *Config, r api.Report) (list []Result) {
	for _, overlay := range c.ranges() {
		chains, _ := hostnet.OverriddenChains(c.Bridge, overlay, len(r.Bridge.Firewall.Exposed) > 0) // checkPeerPorts reports unreadable rules
		for _, chain := range chains {
			list = append(list, Result{Check: "firewall", State: Warning, Text: fmt.Sprintf(
				"the daemon's ACCEPT rules override a denial for %s in the chain %s; use a network policy, or deny the traffic in an nftables table of your own", overlay, chain)})
		}
	}
	return list
}

// judgeTests turns the results of all tests into findings.
func judgeTests(c *Config, r api.Report, tests []probe.Result) (list []Result) {
	// If this host drops the packets between its own containers, the tests of its peers add nothing.
	// Nor do those in named networks, unless they have another result.
	type scope struct {
		network string
		ipv6    bool
	}
	blocked := map[scope]bool{}
	for _, t := range tests {
		if t.Target == "" && t.Outcome == probe.Lost {
			blocked[scope{t.Network, t.Traffic.IPv6}] = true
		}
	}

	// One command serves all named networks, so it is printed once for each kind of traffic.
	type remedy struct {
		kind traffic.Kind
		fix  string
	}
	printed := map[remedy]bool{}

	// A backend may be on any host, so its silence means nothing if a host was too slow for its own test.
	stalled := slices.ContainsFunc(tests, func(t probe.Result) bool { return t.Late })
	for _, t := range tests {
		if stalled && t.Service != "" && t.Outcome != probe.Passed && t.Reason == "" {
			t.Late = true
		}

		lostOnBridge := t.Outcome == probe.Lost && blocked[scope{t.Network, t.Traffic.IPv6}]
		if t.Traffic.Kind == traffic.Bridged && t.Outcome == probe.Lost {
			repeatsDefault := t.Network != "" && blocked[scope{"", t.Traffic.IPv6}]
			if repeatsDefault || (lostOnBridge && t.Target != "") {
				continue
			}
		}

		for _, found := range judgeTest(c, r, t) {
			if t.Network != "" && t.Traffic.Kind != traffic.Bridged {
				// In a named network, packets cross the bridge on their way to the host. If the bridge
				// loses them, only a further rule is worth a finding.
				key := remedy{t.Traffic.Kind, found.Fix}
				if printed[key] || (lostOnBridge && found.Check != "firewall") {
					continue
				}
				printed[key] = found.Fix != ""
			}
			list = append(list, found)
		}
	}
	return list
}

// judgeTest turns the result of a test into findings.
func judgeTest(c *Config, r api.Report, t probe.Result) []Result {
	version := map[bool]string{false: "IPv4", true: "IPv6"}[t.Traffic.IPv6]
	what := fmt.Sprintf("%s packets to a container on %s", version, cmp.Or(t.Target, "this host"))
	switch {
	case t.Traffic.Kind == traffic.ToDNS && t.Network != "":
		what = "DNS queries from a container to " + t.Target
	case t.Traffic.Kind == traffic.ToDNS:
		what = fmt.Sprintf("DNS queries from a container on %s to %s", t.Traffic.Bridge, t.Target)
	case t.Traffic.Kind == traffic.Routed && t.Network != "":
		what = fmt.Sprintf("connections via this host to %s from a container", t.Target)
	case t.Traffic.Kind == traffic.Routed:
		what = "connections from a container via this host to " + t.Target
	}
	if t.Service != "" {
		what = fmt.Sprintf("packets to the virtual address %s of %s", t.Target, t.Service)
	} else if t.Network != "" {
		what += " in network " + t.Network
	}
	result := Result{Check: "traffic", State: Failed, Text: what + " are lost"}
	switch {
	case t.Restricted:
		result = note("traffic", what+" were not tested, because a backend has access rules; use `weaver trace` from an allowed container")
	case t.Late:
		result = c.inconclusive("traffic", "whether "+what+" arrive")
	case t.Service != "" && t.Outcome == probe.Passed:
		result.State, result.Text = OK, what+" reach a backend"
	case t.Service != "" && t.Reason != "":
		result.Text = what + " cannot be translated: " + t.Reason
	case t.Service != "": // unlike a probe, a backend may drop packets for unknown ports
		result.State, result.Text = Warning, what+" get no response; a backend is unreachable, or has a firewall of its own"
	case t.Outcome == probe.Passed && t.Traffic.Kind == traffic.Bridged:
		result.State, result.Text = OK, fmt.Sprintf("%s arrive, up to %d bytes", what, r.Bridge.MTU)
	case t.Outcome == probe.Passed:
		result.State, result.Text = OK, what+" succeed"
	case t.Outcome == probe.Skipped && t.Target == "":
		result.State, result.Text = Warning, what+" were not tested: "+t.Reason
	case t.Outcome == probe.Skipped:
		result = note("traffic", fmt.Sprintf("%s was not tested: %s", t.Target, strings.TrimPrefix(t.Reason, "cannot report: ")))
	case t.Outcome == probe.LargeLost && t.PeerMTU > 0 && t.PeerMTU < r.Bridge.MTU:
		result.Text += fmt.Sprintf(" at full size: the MTU is %d here and %d there; launch all hosts with the same --mtu", r.Bridge.MTU, t.PeerMTU)
	case t.Outcome == probe.LargeLost:
		result.Text += fmt.Sprintf(" at the MTU of %d bytes, but small packets arrive; launch all hosts with a lower --mtu", r.Bridge.MTU)
	case t.Traffic.Kind == traffic.Bridged && t.Target != "":
		if result.Text += "; run this check there too"; t.StandIn {
			result.State = Warning
			result.Text += " (the test used addresses in 198.18.0.0/15, because the hosts have no free addresses in a common subnet)"
		}
	case t.Traffic.Kind == traffic.Routed:
		return judgeRoute(r, t, result)
	default:
		if found := explain(t.Traffic, result); len(found) > 0 {
			return found
		}
		result.Text += "; no firewall rule is known to drop them, so look for a rule with a condition such as a packet mark or an ipset"
	}
	return []Result{result}
}

// judgeRoute explains why a host does not route for its containers. That is a failure only if a
// container depends on it, and if the administrator has not denied the traffic on purpose.
func judgeRoute(r api.Report, t probe.Result, result Result) []Result {
	depends := func(a api.Attachment) bool {
		sameKindOfNetwork := (a.Network == "") == (t.Network == "")
		return sameKindOfNetwork && (a.Gateway.IsValid() || a.Gateway6.IsValid())
	}
	if !slices.ContainsFunc(r.Attachments, depends) {
		result.State = Warning
	}
	found := explain(t.Traffic, result)
	if len(found) > 0 || reportsNoForwarding(r, t.Traffic.IPv6) {
		return found // checkReport reports that forwarding is disabled
	}
	result.State = Warning
	result.Text += "; a firewall rule may deny them on purpose"
	return []Result{result}
}

// checkPeerPorts looks for closed peer ports. Only another host could test them, and a host that
// dials all its peers works without them, so the verdict is left to checkLinks.
func checkPeerPorts(c *Config, o observation) []Result {
	r := o.Report
	t := traffic.Spec{Kind: traffic.FromPeers, Bridge: c.Bridge, Port: c.Port, ESP: r.Encryption != nil}
	t.IPv6 = r.Router.Listen.Addr().Is6() && r.Router.Listen.Addr() != netip.IPv6Unspecified()
	var list []Result
	for _, conn := range r.Router.Connections {
		// If the peer's daemon is silent and no path works, the host is more probably down than a port closed.
		link := o.links[conn.Name]
		if t := t; link.confirmed() && degraded(conn) && !(link.silent && conn.State == "unreachable") {
			t.IPv6 = conn.Address.Addr().Is6()
			list = append(list, explain(t, Result{State: Warning, Text: "a link does not use its best path"})...)
		}
	}
	if len(list) == 0 {
		return suspect(t)
	}
	return list
}

// degraded reports whether a link is in a state that a closed port can cause.
func degraded(conn mesh.ConnStatus) bool {
	return conn.State != "established" || len(conn.Links) > 0 && conn.Links[0].Overlay != conn.Link.Overlay
}

// explain returns a copy of a finding for each part of the firewall that can have caused it.
func explain(t traffic.Spec, finding Result) (list []Result) {
	obstacles, err := hostnet.Obstacles(t)
	if err != nil {
		obstacles = []traffic.Obstacle{{Cause: "cannot read the firewall rules: " + err.Error()}}
	}
	for _, o := range obstacles {
		r := Result{Check: "firewall", State: finding.State, Text: finding.Text + ": " + o.Cause, Fix: o.Fix}
		if o.Deliberate && t.Kind == traffic.Routed { // a host need not route everything for its containers
			r.State = Warning
		}
		list = append(list, r)
	}
	return list
}

// suspect warns about rules that drop traffic which could not be tested.
func suspect(t traffic.Spec) (list []Result) {
	obstacles, err := hostnet.Obstacles(t)
	if err != nil {
		return []Result{{Check: "firewall", State: Warning, Text: "cannot read the rules: " + strings.ReplaceAll(err.Error(), "\n", "; ")}}
	}
	for _, o := range obstacles {
		switch {
		case o.Deliberate && t.Kind == traffic.FromPeers:
			list = append(list, note("firewall", o.Cause+"; review that rule if other hosts cannot connect to this host"))
		case o.Extent == traffic.All:
			list = append(list, Result{Check: "firewall", State: Warning, Text: o.Cause, Fix: o.Fix})
		case o.Extent == traffic.Likely:
			list = append(list, Result{Check: "firewall", State: Warning, Text: traffic.Suspected + o.Cause, Fix: o.Fix})
		}
	}
	return list
}
