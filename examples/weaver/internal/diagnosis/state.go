package diagnosis

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/mesh/vswitch"
)

// faulty are the reasons for which the switch drops frames that should have arrived. Frames between containers of one host, for
// instance, do not belong in the overlay, and are dropped all the time.
var faulty = []string{vswitch.DropNoRoute.String(), vswitch.DropNoLink.String(), vswitch.DropOwn.String()}

// beforeHello is the reason for which a new link drops its first frames.
const beforeHello = "before_hello"

// state returns the state of the daemon from which events are derived.
func (s *Service) state() events.State {
	r := s.cfg.Report(api.Query{Connections: true, Problems: true, Attachments: true})
	st := events.State{
		Hosts: map[string]string{}, Links: map[string]events.Link{}, Containers: map[string]string{}, Names: s.names.take(s.cfg.Names),
		Labels: map[string]string{}, Drops: map[string]uint64{}, Problems: status.Problems(r),
	}
	for _, p := range s.cfg.Bus.Members() {
		st.Hosts[p.Name.String()] = cmp.Or(p.Nickname, p.Name.String())
	}
	for _, reason := range faulty {
		st.Drops[reason] = r.Switch.Drops[reason]
	}
	for _, c := range r.Router.Connections {
		name := cmp.Or(c.Nickname, c.Name.String())
		st.Links[c.Name.String()] = events.Link{
			Host: name, Overlay: c.Link.Overlay, Encrypted: c.Encrypted, Works: c.Link.Established && (c.State == "established" || c.State == "tcp"), Reason: status.WhyNotBetter(c),
			Detour: status.Detour(c),
		}
		for reason, n := range c.Link.Drops {
			if reason == beforeHello {
				continue
			}
			st.Drops[fmt.Sprintf("%s, %s to %s", reason, c.Link.Overlay, name)] = n
		}
	}
	for _, att := range match.Workloads(r) {
		var addrs []string
		for _, a := range att.Addresses {
			addrs = append(addrs, a.Addr().String())
		}
		st.Containers[att.ID], st.Labels[att.ID] = strings.Join(addrs, " "), label(att)
	}
	return st
}

// runtimeID matches the IDs that container runtimes generate.
var runtimeID = regexp.MustCompile(`^[0-9a-f]{64}$`)

// label returns the name by which people know an attachment. An ID that a user has chosen is such a name.
func label(att api.Attachment) string {
	id := cmp.Or(att.Container, cni.ContainerID(att.ID))
	switch {
	case att.Pod != nil:
		return att.Pod.String()
	case !runtimeID.MatchString(id):
		return att.ID
	case len(att.Names) > 0:
		return strings.TrimSuffix(att.Names[0], ".")
	}
	return id[:12] // as "docker ps" prints it
}

// denial returns the event for a denied connection, with the names of pods in place of their addresses.
func denial(state *policy.State, d enforce.Denied) events.Event {
	name := func(addr netip.Addr, port uint16) string {
		pod, found := state.PodAt(addr)
		switch {
		case found && port != 0:
			return fmt.Sprintf("%s:%d", pod.NamespacedName, port)
		case found:
			return pod.NamespacedName.String()
		case port != 0:
			return netip.AddrPortFrom(addr, port).String()
		}
		return addr.String()
	}
	explanation := strings.TrimPrefix(d.String(), enforce.Summary(d.Denial))
	text := fmt.Sprintf("%s connection from %s to %s was denied:%s", policy.Protocol(d.Protocol), name(d.Source, 0), name(d.Destination, d.Port), explanation)
	return events.Event{Kind: events.KindDrop, Bad: true, Addr: d.Destination.String(), Reason: "network policy", Text: text}
}
