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
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/status"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// A peerRow is one line of the peer table.
type peerRow struct {
	name, address, path, overlay string
	leaf                         bool
	cost                         paths.Cost
	colour                       colour // of the path; red means that the peer cannot be reached
}

// overview formats the status for a person at a terminal: one line of health, the problems if there
// are any, and a table of peers.
func overview(r api.Report, p painter) string {
	r = escape.Strings(r)
	list := problems.Abridge(problems.Of(r))
	rows := peerRows(r)
	reachable, unreachable := 0, 0
	for _, row := range rows {
		if row.colour == red {
			unreachable++
		} else if row.path != pathConnecting {
			reachable++
		}
	}
	failedOver := slices.ContainsFunc(r.Router.Connections, func(c mesh.ConnStatus) bool { return c.State == "relayed" || c.State == "tcp" })
	degraded := unreachable > 0 || failedOver
	health := p.paint(green, "Healthy")
	switch {
	case slices.ContainsFunc(list, func(p problem.Problem) bool { return !p.Warning }):
		health = p.paint(red, "Unhealthy")
	case degraded:
		health = p.paint(yellow, "Degraded")
	}
	peers, encryption := "no peers", "unencrypted"
	if len(rows) > 0 {
		peers = fmt.Sprintf("%d of %s reachable", reachable, count(len(rows), "peer"))
	}
	if r.Router.Encryption {
		encryption = "encrypted"
	}

	self := paths.Path{Peer: r.Router.Name, Nickname: r.Router.Nickname, Leaf: paths.IsLeaf(r)}

	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s, %s, %s, %s\n", health, self.Label(), peers, count(len(r.Attachments), "container"), encryption)
	b.WriteString(problemLines(list, false, p.paint(red, "!")) + problemLines(list, true, p.paint(yellow, "!")))
	if len(rows) > 0 {
		b.WriteString("\n" + peerTable(rows, p))
	}
	if why := detours(r); why != "" {
		b.WriteString("\n" + why)
	}
	if degraded {
		b.WriteString("\nRun \"weaver check\" to test the links, or \"weaver status --details\" for the full status.\n")
	}
	return b.String()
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

// detours returns a line for each peer whose traffic takes TCP, has found no direct path, or has left it for a better relay.
func detours(r api.Report) (text string) {
	for _, p := range paths.Of(r) {
		if p.Kind == paths.TCP || p.Costlier() || (p.Kind == paths.Relayed && p.Session) {
			text += fmt.Sprintf("%s: %s (%s)\n", p.Host(), p, p.Reason)
		}
	}
	return text
}

const (
	pathConnecting  = "connecting"
	pathUnreachable = "unreachable"
)

// peerRows returns a row for every other member of the cluster, and for every host that has dropped
// out of it but still owns addresses.
func peerRows(r api.Report) (rows []peerRow) {
	names := map[peer.Name]string{}
	addresses := map[peer.Name]string{} // as seen by any peer
	for _, p := range r.Router.Peers {
		names[p.Name] = displayName(p.Name, p.Nickname)
		for _, c := range p.Connections {
			if addr, err := netip.ParseAddrPort(c.Address); err == nil {
				addresses[c.Name] = addr.Addr().String()
			}
		}
	}
	byPeer := map[peer.Name]peerRow{}
	if r.IPAM != nil {
		for _, p := range r.IPAM.Peers {
			byPeer[p.Peer] = peerRow{name: displayName(p.Peer, p.Nickname), path: pathUnreachable, colour: red}
		}
	}
	for p, name := range names {
		byPeer[p] = peerRow{name: name, address: addresses[p], path: pathUnreachable, colour: red}
	}
	for _, c := range r.Router.Connections {
		byPeer[c.Name] = connectionRow(c)
	}
	for _, p := range paths.Of(r) {
		row := byPeer[p.Peer]
		switch {
		case p.Kind == paths.Relayed:
			row = peerRow{name: row.name, address: row.address, path: p.String(), colour: yellow}
		case p.Kind == paths.Idle:
			row = peerRow{name: row.name, address: row.address, path: p.Kind, colour: green}
		case p.Kind == paths.Direct && !p.Connected:
			row = connectionRow(mesh.ConnStatus{Name: p.Peer, Nickname: p.Nickname, Address: p.Link.Remote, State: "established", Link: p.Link})
		}

		row.leaf = p.Leaf
		row.cost = cmp.Or(p.Cost(), row.cost)
		byPeer[p.Peer] = row
	}
	delete(byPeer, r.Router.Name)

	shared := sharedNicknames(r)
	for name, row := range byPeer {
		if shared[row.name] {
			row.name += " (" + name.String() + ")"
		}
		if row.leaf {
			row.name += " (leaf)"
		}
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b peerRow) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.address, b.address)) })
	return rows
}

// linkSetupTime is how long a new connection may go without a working link before the peer counts
// as unreachable.
const linkSetupTime = 10 * time.Second

func connectionRow(c mesh.ConnStatus) peerRow {
	row := peerRow{name: displayName(c.Name, c.Nickname), address: c.Address.Addr().String()}
	switch {
	case c.Via != 0:
		row.path, row.colour = status.Detour(c), yellow
	case c.State == "established", c.State == "tcp":
		row.path, row.overlay, row.colour = "direct", c.Link.Overlay, green
		if c.State == "tcp" {
			row.path, row.colour = status.Detour(c), yellow
		}
		row.cost.RTT = c.RTT // for a link that does not measure itself
	case c.State == "pending" && time.Since(c.Since) < linkSetupTime:
		row.path, row.colour = pathConnecting, yellow
	default:
		row.path, row.colour = pathUnreachable, red
	}
	return row
}

func peerTable(rows []peerRow, p painter) string {
	var cells [][]cell
	for _, r := range rows {
		cells = append(cells, []cell{{text: r.name}, {text: r.address}, {r.path, r.colour}, {text: r.overlay}, {text: r.cost.RTTText()}, {text: r.cost.LossText()}})
	}
	return table([]string{"NAME", "ADDRESS", "PATH", "OVERLAY", "RTT", "LOSS"}, cells, p)
}

// sharedNicknames returns the nicknames that several peers have, such as the former and the present
// peer of a rebuilt host.
func sharedNicknames(r api.Report) map[string]bool {
	nicknames := map[peer.Name]string{r.Router.Name: r.Router.Nickname}
	if r.IPAM != nil {
		for _, p := range r.IPAM.Peers {
			nicknames[p.Peer] = p.Nickname
		}
	}
	for _, p := range r.Router.Peers {
		nicknames[p.Name] = cmp.Or(p.Nickname, nicknames[p.Name])
	}

	seen := map[string]bool{}
	shared := map[string]bool{}
	for _, nickname := range nicknames {
		shared[nickname] = seen[nickname]
		seen[nickname] = true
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
