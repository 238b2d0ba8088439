package status

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

func targetsText(r api.Report) string {
	var b strings.Builder
	for _, t := range hosttarget.Addresses(r.Targets) {
		fmt.Fprintln(&b, escape.Line(t))
	}
	return b.String()
}

func connectionsText(r api.Report) string { return connectionLines(r, true) }

// connectionLines returns a line for each connection and target. With reasons, further lines say why a connection does not use
// its direct path or a better overlay.
func connectionLines(r api.Report, reasons bool) string {
	var b strings.Builder
	byPeer := paths.ByPeer(r)
	for _, c := range Connections(r) {
		state := c.State
		if reasons {
			state = cmp.Or(c.failed, state)
		}
		line := fmt.Sprintf("%s %-21s %-11s %s", arrow(c.Outbound), c.Address, state, c.Info)
		if c.Link != nil {
			attributes := fmt.Sprintf("mtu=%d", c.Link.MTU)
			if c.Link.Encrypted {
				attributes = "encrypted=true" + attributes // Weave Net prints no space; scripts parse it
			}
			if reasons && c.Link.KernelPath != "" {
				attributes += " path=" + c.Link.KernelPath
			}
			line += " " + attributes
		}
		fmt.Fprintln(&b, OneLine(line))
		if path := byPeer[c.peer]; reasons && path.Costlier() {
			fmt.Fprintf(&b, "   %s: %s\n", OneLine(path.String()), path.Reason)
		}
		if reasons {
			b.WriteString(c.better)
		}
		if reasons && c.Link != nil && c.Link.KernelPathReason != "" && !c.Link.Encrypted {
			fmt.Fprintln(&b, "   not ebpf-direct:", OneLine(c.Link.KernelPathReason))
		}
	}
	return b.String()
}

// Connection is one line of `weave status connections`: either a connection, or a target that is
// not connected.
type Connection struct {
	Address, State, Info string
	Outbound             bool
	Link                 *overlay.LinkStatus // nil for a target that is not connected
	peer                 peer.Name           // zero for a target that is not connected
	failed               string              // "relayed", "tcp" or "unreachable", which Weave Net does not have
	better               string              // lines about better overlays
}

// Connections returns the connections, followed by the targets that are not connected.
func Connections(r api.Report) (list []Connection) {
	for _, c := range r.Router.Connections {
		info := fmt.Sprintf("%-6s %s", cmp.Or(c.Link.Overlay, "none"), named(c.Name, c.Nickname))
		if r.Router.Encryption {
			info = fmt.Sprintf("%-11s %s", encryption(c.Encrypted), info)
		}
		link := c.Link
		link.Encrypted = c.Encrypted
		conn := Connection{Address: c.Address.String(), State: c.State, Info: info, Outbound: c.Outbound, Link: &link, peer: c.Name, better: betterLinks(c)}
		if c.Reason != "" {
			conn.State, conn.failed, conn.better = "pending", c.State, "   "+WhyNotBetter(c)+"\n"
		}
		if c.State == "tcp" { // scripts for Weave Net wait for "established" before they send traffic
			conn.State = "established"
		}
		list = append(list, conn)
	}
	for _, t := range r.Router.Targets {
		if state, ok := targetState(t); ok {
			list = append(list, Connection{Address: t.Address, State: state, Info: targetInfo(t, state), Outbound: true})
		}
	}
	return list
}

// Detour returns "unreachable", "relayed via HOST" or "over TCP" if frames do not take the direct path to
// a connected peer, and "" if they do or nothing is known yet.
func Detour(c mesh.ConnStatus) string {
	switch {
	case c.Via != 0:
		return "relayed via " + OneLine(cmp.Or(c.ViaNickname, c.Via.String()))
	case c.State == "tcp":
		return "over TCP"
	case c.State == "unreachable":
		return "unreachable"
	}
	return ""
}

// WhyNotBetter explains why a connection is not using its preferred overlay, or why its link is
// down. It returns "" if the preferred overlay works.
func WhyNotBetter(c mesh.ConnStatus) string {
	if c.Reason != "" {
		return Detour(c) + ": " + OneLine(c.Reason)
	}
	if len(c.Links) == 0 || c.Links[0].Overlay == c.Link.Overlay {
		return OneLine(c.Link.Reason)
	}
	return fmt.Sprintf("%s is not in use: %s", c.Links[0].Overlay, OneLine(cmp.Or(c.Links[0].Reason, "not established yet")))
}

// betterLinks returns a line for each overlay that is preferred to the one in use, with the reason why it is not used and the
// time of the next attempt.
func betterLinks(c mesh.ConnStatus) string {
	var b strings.Builder
	for _, l := range c.Links {
		if l.Overlay == c.Link.Overlay {
			break
		}
		fmt.Fprintf(&b, "   %s: %s", escape.Line(l.Overlay), OneLine(cmp.Or(l.Reason, "not established yet")))
		if !l.Next.IsZero() {
			fmt.Fprintf(&b, ", next try: %s", l.Next.Format(time.RFC3339))
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func encryption(on bool) string {
	if on {
		return "encrypted"
	}
	return "unencrypted"
}

func arrow(outbound bool) string {
	if outbound {
		return "->"
	}
	return "<-"
}

func targetInfo(t mesh.TargetStatus, state string) string {
	next := "never"
	if !t.Next.IsZero() {
		next = t.Next.Format(time.RFC3339)
	}
	switch state {
	case "failed":
		return t.Reason + ", retry: " + next
	case "waiting":
		return "until: " + next
	}
	return t.Reason
}

// targetState returns the state of a target in the list of connections. ok is false if it is not in that list.
func targetState(t mesh.TargetStatus) (state string, ok bool) {
	failedBefore := t.Reason != ""
	switch t.State {
	case "attempting":
		if failedBefore {
			return "retrying", true
		}
		return "connecting", true
	case "waiting", "never":
		if failedBefore {
			return "failed", true
		}
		return "waiting", t.State == "waiting"
	}
	return "", false
}
