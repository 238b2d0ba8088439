package cli

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/peer"
)

// overview formats the status for a person at a terminal: one line of health, the problems if there
// are any, and a table of peers.
func overview(r api.Report, p painter) string {
	r = escape.Strings(r)
	list := problems.Abridge(problems.Of(r))
	peers := paths.Of(r)

	degraded := slices.ContainsFunc(peers, paths.Path.Degrades)
	health := p.paint(green, "Healthy")
	switch {
	case slices.ContainsFunc(list, func(p problem.Problem) bool { return !p.Warning }):
		health = p.paint(red, "Unhealthy")
	case degraded:
		health = p.paint(yellow, "Degraded")
	}

	encryption := "unencrypted"
	if r.Router.Encryption {
		encryption = "encrypted"
	}
	self := displayName(r.Router.Name, r.Router.Nickname)
	if paths.IsLeaf(r) {
		self += " (leaf)"
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s, %s, %s, %s\n", health, self, countReachable(peers), count(len(match.Workloads(r)), "container"), encryption)
	b.WriteString(problemLines(list, false, p.paint(red, "!")) + problemLines(list, true, p.paint(yellow, "!")))
	if len(peers) > 0 {
		b.WriteString("\n" + peerTable(r, peers, p))
	}
	if why := explanations(peers); why != "" {
		b.WriteString("\n" + why)
	}
	if degraded {
		b.WriteString("\nRun \"weaver check\" to test the links, or \"weaver status --details\" for the full status.\n")
	}
	return b.String()
}

// countReachable sums up the peers, such as "2 of 3 peers reachable, 1 away".
func countReachable(peers []paths.Path) string {
	var reachable, total, away int
	for _, p := range peers {
		switch p.State {
		case snapshot.PeerGone:
			continue
		case snapshot.PeerAway:
			away++
			continue
		}

		total++
		if p.Kind != paths.Unreachable && p.Kind != paths.Retained && p.Kind != paths.Pending {
			reachable++
		}
	}

	switch {
	case total == 0 && away == 0:
		return "no peers"
	case total == 0:
		return count(away, "peer") + " away"
	case away == 0:
		return fmt.Sprintf("%d of %s reachable", reachable, count(total, "peer"))
	}
	return fmt.Sprintf("%d of %s reachable, %d away", reachable, count(total, "peer"), away)
}

// problemLines formats either the warnings or the other problems, each with its code and its remedy.
func problemLines(list []problem.Problem, warnings bool, mark string) (text string) {
	for _, p := range list {
		if p.Warning == warnings {
			text += fmt.Sprintf("  %s %s\n    %s: %s\n", mark, status.OneLine(p.Text), p.Code, status.OneLine(p.Remedy))
		}
	}
	return text
}

// explanations returns a line for each leaf whose absence matters, and for each peer whose traffic takes TCP,
// has found no direct path, or has left it for a better relay.
func explanations(peers []paths.Path) (text string) {
	for _, p := range peers {
		switch {
		case p.Leaf && p.Missing():
			text += fmt.Sprintf("%s: %s, and a route or a service depends on it\n", p.Host(), p.State)
		case p.Kind == paths.TCP, p.Kind == paths.Relayed && (p.Session || p.Costlier()):
			text += fmt.Sprintf("%s: %s (%s)\n", p.Host(), p, p.Reason)
		}
	}
	return text
}

// peerTable formats a row for each peer.
func peerTable(r api.Report, peers []paths.Path, painter painter) string {
	addresses := underlayAddresses(r)
	shared := sharedNicknames(r)
	roundTrips := map[peer.Name]time.Duration{}
	for _, c := range r.Router.Connections {
		roundTrips[c.Name] = c.RTT
	}

	var rows [][]cell
	for _, p := range peers {
		name := p.Host()
		if shared[p.Nickname] {
			name += " (" + p.Peer.String() + ")"
		}
		if p.Leaf {
			name += " (leaf)"
		}

		var overlay string
		cost := p.Cost()
		if p.Kind == paths.Direct || p.Kind == paths.TCP {
			overlay = p.Link.Overlay
			cost.RTT = cmp.Or(cost.RTT, roundTrips[p.Peer]) // for a link that does not measure itself
		}

		rows = append(rows, []cell{
			{text: name}, {text: addresses[p.Peer]}, pathCell(p), {text: overlay},
			{text: cost.RTTText()}, {text: cost.LossText()}, presenceCell(p),
		})
	}
	return table([]string{"NAME", "ADDRESS", "PATH", "OVERLAY", "RTT", "LOSS", "PRESENCE"}, rows, painter)
}

func pathCell(p paths.Path) cell {
	switch {
	case p.Kind == paths.Unreachable && !p.Expected:
		return cell{}
	case p.Kind == paths.Unreachable:
		return cell{p.Kind, red}
	case p.Kind == paths.Pending:
		return cell{"connecting", yellow}
	case p.Kind == paths.Direct, p.Kind == paths.Idle:
		return cell{p.Kind, green}
	}
	return cell{p.String(), yellow}
}

func presenceCell(p paths.Path) cell {
	switch {
	case !p.Missing():
		return cell{text: p.Presence()}
	case p.Kind == paths.Unreachable:
		return cell{p.Presence(), red}
	}
	return cell{p.Presence(), yellow}
}

// underlayAddresses returns the address of each peer, as this host or else any other peer sees it.
func underlayAddresses(r api.Report) map[peer.Name]string {
	addresses := map[peer.Name]string{}
	for _, p := range r.Router.Peers {
		for _, c := range p.Connections {
			if addr, err := netip.ParseAddrPort(c.Address); err == nil {
				addresses[c.Name] = addr.Addr().String()
			}
		}
	}
	for _, s := range r.Switch.Sessions {
		if s.Direct {
			addresses[s.Peer] = s.Link.Remote.Addr().String()
		}
	}
	for _, c := range r.Router.Connections {
		addresses[c.Name] = c.Address.Addr().String()
	}
	return addresses
}

// sharedNicknames returns the nicknames that several peers have, such as the former and the present
// peer of a rebuilt host.
func sharedNicknames(r api.Report) map[string]bool {
	seen := map[string]bool{r.Router.Nickname: true}
	shared := map[string]bool{}
	for _, p := range paths.Of(r) {
		shared[p.Nickname] = seen[p.Nickname] && p.Nickname != ""
		seen[p.Nickname] = true
	}
	return shared
}

func displayName(name peer.Name, nickname string) string { return cmp.Or(nickname, name.String()) }

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
