// Package events records changes to hosts, links, containers and DNS names, as well as problems and
// dropped packets. A [Recorder] derives events by comparing snapshots of the daemon's state, so
// other components do not have to report them.
package events

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// Event is one change in the network.
type Event struct {
	ID   uint64    `json:"id"` // increases by one per event, and jumps ahead when the daemon restarts
	Time time.Time `json:"time"`
	Kind Kind      `json:"kind"`
	// Bad reports whether the event indicates a problem.
	Bad  bool   `json:"bad,omitempty"`
	Text string `json:"text"` // one line
	// Peer, Container, Overlay, Addr and Reason repeat parts of Text for use by programs.
	Peer      string `json:"peer,omitempty"` // nickname, or name
	Container string `json:"container,omitempty"`
	Overlay   string `json:"overlay,omitempty"`
	Addr      string `json:"addr,omitempty"`
	Reason    string `json:"reason,omitempty"`
}

// String returns the event as one line of text that is safe to print.
func (e Event) String() string {
	mark := " "
	if e.Bad {
		mark = "!"
	}
	return fmt.Sprintf("%s %s %-9s %s", e.Time.Local().Format("15:04:05.000"), mark, escape.Line(string(e.Kind)), escape.Line(e.Text))
}

// Kind is the kind of an [Event].
type Kind string

// Kinds of events.
const (
	KindHost      Kind = "host"
	KindLink      Kind = "link"
	KindContainer Kind = "container"
	KindName      Kind = "name"
	KindDrop      Kind = "drop"
	KindFault     Kind = "fault"
	KindLog       Kind = "log"
)

// State is a snapshot of the daemon. Events are the differences between two snapshots.
type State struct {
	Hosts      map[string]string // nicknames by peer name
	Links      map[string]Link   // links by peer name
	Containers map[string]string // addresses by attachment ID
	Labels     map[string]string // names that people know containers by, by attachment ID; optional
	Drops      map[string]uint64 // numbers of dropped frames, by reason
	Problems   []string

	// Names has the addresses of DNS names. A cluster may have very many names, so only the first State lists them
	// all. Each later State lists the names that may have changed, with "" for a name that no longer exists.
	Names map[string]string
}

// Link is the data path to a neighbour.
type Link struct {
	Host, Overlay string
	Encrypted     bool
	Works         bool
	Reason        string // why the link is down, or why it does not use a better overlay
	Detour        string // "unreachable", "relayed via HOST" or "over TCP"; a change is an event, while a change of Reason is not
}

func (l Link) describe() string {
	if !l.Works {
		return "link to " + l.Host + " is down" + because(l.Reason)
	}
	in := "unencrypted"
	if l.Encrypted {
		in = "encrypted"
	}
	if strings.HasPrefix(l.Detour, "relayed") {
		return fmt.Sprintf("link to %s works, but frames are %s, which is faster or loses less", l.Host, l.Detour)
	}
	return fmt.Sprintf("link to %s uses %s, %s%s", l.Host, l.Overlay, in, because(l.Reason))
}

func because(reason string) string {
	if reason == "" {
		return ""
	}
	return ": " + reason
}

// compare returns what has changed between two states, in a fixed order, without IDs and times.
func compare(before, now State) (list []Event) {
	changes(before.Hosts, now.Hosts, func(name, was, is string, added, removed bool) {
		nick := cmp.Or(is, was, name)
		switch {
		case added:
			list = append(list, Event{Kind: KindHost, Peer: nick, Text: nick + " joined the cluster"})
		case removed:
			list = append(list, Event{Kind: KindHost, Bad: true, Peer: nick, Text: nick + " left the cluster or is unreachable"})
		}
	})
	changes(before.Links, now.Links, func(_ string, was, is Link, added, removed bool) {
		if was.Reason = is.Reason; was == is && !added && !removed { // reasons contain times, so they change often
			return
		}
		if removed {
			list = append(list, Event{Kind: KindLink, Bad: true, Peer: was.Host, Overlay: was.Overlay, Text: "link to " + was.Host + " closed"})
			return
		}
		list = append(list, Event{Kind: KindLink, Bad: !is.Works, Peer: is.Host, Overlay: is.Overlay, Reason: is.Reason, Text: is.describe()})
	})
	changes(before.Containers, now.Containers, func(id, was, is string, _, removed bool) {
		label := cmp.Or(now.Labels[id], before.Labels[id], id)
		e := Event{Kind: KindContainer, Container: id, Addr: is, Text: strings.TrimSpace(label + " is attached " + is)}
		if removed {
			e.Addr, e.Text = was, strings.TrimSpace(label+" is detached "+was)
		}
		list = append(list, e)
	})
	changes(before.Names, now.Names, func(name, was, is string, _, removed bool) {
		e := Event{Kind: KindName, Addr: is, Text: name + " resolves to " + is}
		if removed {
			e.Addr, e.Text = was, name+" removed (was "+was+")"
		}
		list = append(list, e)
	})
	changes(before.Drops, now.Drops, func(reason string, was, is uint64, _, _ bool) {
		if is > was {
			list = append(list, Event{Kind: KindDrop, Bad: true, Reason: reason, Text: fmt.Sprintf("%d frames dropped: %s", is-was, strings.ReplaceAll(reason, "_", " "))})
		}
	})
	for _, text := range now.Problems {
		if !slices.Contains(before.Problems, text) {
			list = append(list, Event{Kind: KindFault, Bad: true, Reason: text, Text: text})
		}
	}
	for _, text := range before.Problems {
		if !slices.Contains(now.Problems, text) {
			list = append(list, Event{Kind: KindFault, Reason: text, Text: "resolved: " + text})
		}
	}
	return list
}

// changes calls f for each key whose value differs, in order.
func changes[V comparable](before, now map[string]V, f func(key string, was, is V, added, removed bool)) {
	var keys []string
	for key, is := range now {
		if was, known := before[key]; !known || was != is {
			keys = append(keys, key)
		}
	}
	for key := range before {
		if _, still := now[key]; !still {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		was, before := before[key]
		is, still := now[key]
		f(key, was, is, !before, !still)
	}
}
