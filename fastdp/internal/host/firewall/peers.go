package firewall

import "github.com/overweave/overweave/internal/packet/netmac"

// peerGuard returns the chains for [Rules.GuardPeers], which belong in the filter table. They need no connection
// tracking and no review of the open connections, because they judge every packet by itself.
//
// Forwarded packets are dropped whatever their destination. A list of the cluster's hosts would lack the hosts that
// have not connected yet, and the addresses at which a NAT gateway or a load balancer leads to a host.
func (f Rules) peerGuard() []chain {
	if !f.GuardPeers {
		return nil
	}

	const toHost, toOutside = "peer-ports-here", "peer-ports-elsewhere"
	devices := []link{named(f.Bridge), startingWith(netmac.HostPrefix), named(gatewayBridge)}
	if f.Isolated != "" {
		devices = append(devices, named(f.Isolated))
	}

	// A bridge hands the frames for its link-local groups to the host as if they had arrived on the workload's
	// port, which may have any name. Peers never use multicast.
	input := []rule{{state: toGroup, verdict: goTo, chain: toHost}}

	// A packet that stays on the overlay leads to a workload, or to a host that checks the packet itself.
	forward := []rule{{out: named(f.Bridge), verdict: goBack}}

	for _, in := range devices {
		out := in
		out.negated = true

		input = append(input, rule{in: in, verdict: goTo, chain: toHost})
		forward = append(forward, rule{in: in, out: out, verdict: goTo, chain: toOutside})
	}

	// UDP has no exception for replies, because a workload could forge the request.
	sleeve := rule{protocol: udp, port: f.PeerPort, verdict: drop}
	tunnels := rule{protocol: udp, port: f.PeerPort + 1, verdict: drop}
	return []chain{
		{toHost, noHook, []rule{
			{protocol: tcp, port: f.PeerPort, verdict: drop},
			sleeve,
			tunnels,
		}},

		// A NAT gateway may give the client of a workload any port, including the peer port, so the workload's replies
		// must pass. The second rule stops the connections that are older than the guard.
		{toOutside, noHook, []rule{
			{protocol: tcp, port: f.PeerPort, state: opening, verdict: drop},
			{protocol: tcp, port: f.PeerPort, state: fromClientPort, verdict: drop},
			sleeve,
			tunnels,
		}},

		{"peer-guard-input", inputHook, input},
		{"peer-guard-forward", forwardHook, forward},
	}
}
