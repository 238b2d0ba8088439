package check

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/diagnosis"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// When a daemon stalls, its links fail or fall back to another overlay, just as they do behind a
// closed port. They recover within about two seconds of both daemons running again. A single report
// therefore proves nothing, and the check observes a troubled link before it blames the network.
const (
	observeInterval = time.Second
	// confirmRounds is the number of consecutive observations with a responsive peer that confirm a fault.
	confirmRounds = 4
	// silentRounds is the number for a peer that does not respond. Each of these takes two seconds.
	silentRounds = 3
	// linkTime is how long a new link may need.
	linkTime = 10 * time.Second
)

// An observation is the daemon's latest report, and the history of its troubled links.
type observation struct {
	api.Report
	links map[peer.Name]trouble
}

// trouble counts the consecutive rounds in which a link was troubled and its peer behaved the same.
type trouble struct {
	rounds int
	silent bool // the peer's daemon did not respond
}

func (t trouble) confirmed() bool {
	return t.rounds >= confirmRounds || t.silent && t.rounds >= silentRounds
}

// observe polls the daemon until every link works or has a confirmed fault, or until ctx is done. A link
// can fail while the test packets are under way, so observe also keeps polling until tested is closed.
func observe(ctx context.Context, c *Config, first api.Report, tested <-chan struct{}) observation {
	o := observation{Report: first}
	unsettled := func(conn mesh.ConnStatus) bool { return troubled(c, o.Report, conn) && !o.links[conn.Name].confirmed() }
	for next := time.Now(); ; next = next.Add(observeInterval) {
		for !slices.ContainsFunc(o.Router.Connections, unsettled) {
			select {
			case <-tested:
				return o
			case <-time.After(observeInterval):
			}
			r, err := queryReport(ctx, c)
			if err != nil {
				return o
			}
			o.Report = r
		}
		if backoff.Sleep(ctx, time.Until(next)) != nil {
			break
		}
		next = time.Now()
		neighbours, errNeighbours := queryNeighbours(ctx, c)
		r, err := queryReport(ctx, c)
		if err != nil || ctx.Err() != nil {
			break
		}
		links := map[peer.Name]trouble{}
		for _, conn := range r.Router.Connections {
			silent := errNeighbours == nil && slices.ContainsFunc(neighbours, func(n diagnosis.Neighbour) bool { return n.Host == hostOf(conn) && n.Silent != "" })
			switch before := o.links[conn.Name]; {
			case !troubled(c, r, conn):
			case before.silent == silent:
				links[conn.Name] = trouble{before.rounds + 1, silent}
			default:
				links[conn.Name] = trouble{1, silent}
			}
		}
		o = observation{r, links}
	}
	return o
}

func hostOf(conn mesh.ConnStatus) string { return cmp.Or(conn.Nickname, conn.Name.String()) }

// troubled reports whether a link has a fault that may or may not last.
func troubled(c *Config, r api.Report, conn mesh.ConnStatus) bool {
	return !starting(conn) && !recovering(conn) && checkLink(c, r, conn).State != OK
}

func starting(conn mesh.ConnStatus) bool {
	return time.Since(conn.Since) < linkTime && !conn.Link.Established && conn.Reason == ""
}

// recovering reports whether the missing path responds to probes again, and is only held down to
// prevent flapping. That can last for 30 seconds, but it proves that the ports are open.
func recovering(conn mesh.ConnStatus) bool {
	i := slices.IndexFunc(conn.Links, func(l overlay.LinkStatus) bool { return l.HeldDown })
	return i == 0 || (i > 0 && conn.State != "established")
}

// checkLinks checks the data path to each directly connected peer. It prints a line for each link
// that needs attention, and a total only if no link is down.
func checkLinks(_ context.Context, c *Config, o observation) (list []Result) {
	r, up := o.Report, 0
	peers := paths.ByPeer(r)
	for _, conn := range r.Router.Connections {
		result := checkLink(c, r, conn)
		if result.State != Failed && !starting(conn) {
			up++
		}
		switch {
		case starting(conn):
			result = note("links", "the link to "+hostOf(conn)+" is being established")
		case result.State == OK:
			continue
		case recovering(conn):
			result = Result{Check: "links", State: Warning, Text: "the link to " + hostOf(conn) + " failed recently and is recovering; its ports are open"}
		case !o.links[conn.Name].confirmed():
			result = c.inconclusive("links", "whether the link to "+hostOf(conn)+" is broken or only recovering from a stall")
		case o.links[conn.Name].silent && conn.State == "unreachable":
			result.Text = describeSilent(peers[conn.Name], conn)
		}
		list = append(list, result)
	}
	switch all := len(r.Router.Connections); {
	case all == 0:
		list = append(list, note("links", "no peers are connected"))
	case up == all:
		list = append(list, Result{Check: "links", State: OK, Text: fmt.Sprintf("%d of %d up", up, all)})
	}
	indirect := 0
	for _, p := range paths.Of(r) {
		list = append(list, checkCost(p)...)
		switch {
		case p.Connected:
		case p.Present():
			indirect++
		default:
			list = append(list, checkAbsent(p))
		}
	}
	if indirect > 0 {
		list = append(list, note("links", fmt.Sprintf("peers without a direct connection, reached via other peers: %d", indirect)))
	}
	return list
}

// describeSilent describes a host whose connection is still open, although its daemon responds on no path.
func describeSilent(p paths.Path, conn mesh.ConnStatus) string {
	if p.State == snapshot.PeerForwarding {
		return hostOf(conn) + " is forwarding: its kernel still forwards frames, but its daemon does not respond; check that the daemon is not frozen or overloaded"
	}

	word := snapshot.PeerUnreachable
	if p.State == snapshot.PeerAway {
		word = p.State
	}
	return fmt.Sprintf("%s is %s: %s; its daemon does not respond over TCP either, so check that the host is running, reachable and not overloaded",
		hostOf(conn), word, status.OneLine(conn.Reason))
}

// checkAbsent reports a host that is neither present nor connected.
func checkAbsent(p paths.Path) Result {
	text := p.Host() + " is " + string(p.State)

	switch {
	case p.Reason == paths.OnlyLeaves:
		text += ": " + p.Reason + "; start a host without --leaf"
	case p.Excused():
		return note("links", text)
	case p.State == snapshot.PeerDetached:
		text += ": frames reach it, but no connection does; check the hosts that it connects to"
	case p.State == snapshot.PeerForwarding:
		text += ": its kernel still forwards frames, but its daemon does not respond; start the daemon"
	default:
		text += ": " + p.Reason + "; check that the host is running"
	}
	return Result{Check: "links", State: Warning, Text: text}
}

// lossWarning is the loss of a direct path that deserves a warning. It is more than one lost probe on an
// idle path, and TCP crawls at this level.
const lossWarning = 0.05

// checkCost reports a direct path that works, but poorly. That is never a failure, because frames get through.
func checkCost(p paths.Path) []Result {
	const remedy = "; check the network between both hosts"
	lossy := p.DirectCost().Loss >= lossWarning

	switch {
	case p.Costlier() && lossy:
		return []Result{{Check: "links", State: Warning, Text: fmt.Sprintf("traffic to %s is %s: %s", p.Host(), p, p.Reason) + remedy}}
	case p.Costlier():
		return []Result{note("links", fmt.Sprintf("traffic to %s is %s: %s", p.Host(), p, p.Reason))}
	case lossy:
		return []Result{{Check: "links", State: Warning, Text: fmt.Sprintf("the direct path to %s loses packets (%s)", p.Host(), p.Cost()) + remedy}}
	}
	return nil
}

func checkLink(c *Config, r api.Report, conn mesh.ConnStatus) Result {
	name, l := hostOf(conn), conn.Link
	result := Result{Check: "links", State: OK}
	ports := fmt.Sprintf("UDP ports %d and %d", c.Port, c.Port+1)
	fellBack := len(conn.Links) > 0 && conn.Links[0].Overlay != l.Overlay
	mtu := l.MTU // the largest MTU that every overlay of the connection can carry
	if usesESP(r, conn) {
		ports += " and ESP (IP protocol 50)"
		mtu = espMTU(mtu)
	}
	switch {
	case conn.State == "tcp":
		result.State = Warning
		result.Text = fmt.Sprintf("%s is reachable over TCP but not over UDP, so frames take the slower TCP connection: %s", name, status.OneLine(conn.Reason))
		result.Text += "; open " + ports + " on both hosts"
	case conn.Reason != "":
		result.State, result.Text = Failed, name+" is "+status.WhyNotBetter(conn)
		result.Text += "; check that the host is running, and that " + ports + " are open between both hosts"
	case conn.State != "established" || !l.Established:
		result.State = Failed
		result.Text = fmt.Sprintf("%s is reachable over TCP but not over UDP: %s", name, cmp.Or(status.WhyNotBetter(conn), "no response"))
		if detour := status.Detour(conn); detour != "" {
			result.Text += "; frames are " + detour
		}
		result.Text += "; open " + ports + " on both hosts"
	case l.MTU > 0 && l.MTU < r.Bridge.MTU:
		result.State = Warning
		result.Text = fmt.Sprintf("the path to %s has an MTU of %d, but containers use %d; larger packets are fragmented or lost", name, l.MTU, r.Bridge.MTU)
		result.Text += fmt.Sprintf("; give the daemons of all hosts --mtu %d", mtu)
	case fellBack:
		result.State, result.Text = Warning, fmt.Sprintf("the link to %s fell back to %s because %s", name, l.Overlay, status.WhyNotBetter(conn))
		if mtu > 0 && mtu < r.Bridge.MTU {
			result.Text += fmt.Sprintf("; give the daemons of all hosts --mtu %d", mtu)
		}
	}
	return result
}
