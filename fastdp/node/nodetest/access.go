package nodetest

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
)

// Decide returns what happens to a new connection in the simulated cluster. It asks the nodes at both ends, which
// evaluate the same lists and names as on real hosts; see [node.Node.Decide]. A connection between two networks is denied too.
// For a service, pass the address of a backend.
//
//	c := allow.Connection{Source: web.Addresses[0].Addr(), Destination: db.Addresses[0].Addr(), Protocol: allow.TCP, Port: 5432}
//	require.False(t, hosts.Decide(c).Denied)
//
// Decide does not check that a route exists, or that the hosts can reach each other.
func (n *Network) Decide(c allow.Connection) allow.Decision {
	client, from, isClient := n.find(c.Source)
	server, to, isServer := n.find(c.Destination)
	if isClient && isServer && from.NetworkID != to.NetworkID {
		return allow.Decision{Denied: true, Reason: fmt.Sprintf("%s and %s are in different networks", from.ID, to.ID)}
	}
	if n.isCutOff(client, from) || n.isCutOff(server, to) {
		return allow.Decision{Denied: true, Reason: "a workload is cut off from its network"}
	}

	var reasons []string
	for _, end := range slices.Compact([]*node.Node{client, server}) {
		if end == nil {
			continue
		}
		if d := end.Decide(c); d.Denied {
			return d
		} else if d.Reason != "" {
			reasons = append(reasons, d.Reason)
		}
	}
	return allow.Decision{Reason: strings.Join(reasons, ", and ")}
}

// isCutOff reports whether a node has suspended the port of a workload.
func (n *Network) isCutOff(owner *node.Node, w node.Workload) bool {
	return slices.ContainsFunc(n.all(), func(h *Host) bool {
		h.mu.Lock()
		owns := h.node == owner
		h.mu.Unlock()
		return owns && h.kernel.isSuspended(w.Port)
	})
}

// find returns the workload or the host's interface with an address, and the latest node of its host.
func (n *Network) find(addr netip.Addr) (*node.Node, node.Workload, bool) {
	for _, h := range n.all() {
		h.mu.Lock()
		running := h.node
		h.mu.Unlock()
		if running == nil {
			continue
		}
		for _, w := range slices.Concat(running.Workloads(), running.HostInterfaces()) {
			if !w.Unplugged && !w.Incoming && slices.ContainsFunc(w.Addresses, func(p netip.Prefix) bool { return p.Addr() == addr }) {
				return running, w, true
			}
		}
	}
	return nil, node.Workload{}, false
}

// SetOutsideName gives a name outside the overlay its addresses and their TTL, for [Host.Resolve]. A workload whose
// AllowTo list has the name can reach the addresses after it has resolved the name.
func (n *Network) SetOutsideName(name string, ttl time.Duration, addrs ...netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.outside[fullName(name)] = outsideName{slices.Clone(addrs), ttl}
}

type outsideName struct {
	addrs []netip.Addr
	ttl   time.Duration
}

func fullName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) + "." }

func (n *Network) outsideName(name string) (record outsideName, known bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	record, known = n.outside[name]
	return record, known
}

// resolveOutside answers a client's query for a full outside name.
func resolveOutside(screener machine.Screener, client netip.Addr, name string, record outsideName) []netip.Addr {
	var wire [256]byte
	if _, err := dns.PackDomainName(name, wire[:], 0, nil, false); err != nil {
		return nil // no client could send this query
	}
	text, _, _ := dns.UnpackDomainName(wire[:], 0) // it escapes the name as a real server does
	verdict := screener(screen.Query{Client: client, Name: name, Text: text})
	var records []screen.Record
	for _, addr := range record.addrs {
		records = append(records, screen.Record{Name: name, Addr: addr, TTL: record.ttl})
	}
	if verdict.Denied || verdict.Learn != nil && verdict.Learn(records) != nil {
		return nil
	}
	return slices.SortedFunc(slices.Values(record.addrs), netip.Addr.Compare)
}

// accessRules implements machine.Access. Simulated workloads send no packets, so it only remembers the seals.
type accessRules struct{ kernel *kernel }

func (b *bridge) OpenAccess(gate.SourceConfig) machine.Access { return accessRules{b.kernel} }

func (k *kernel) Exits(string, []string) ([]string, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.exits), nil
}

func (k *kernel) seal(port string, sealed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.sealed, port)
	if sealed {
		k.sealed[port] = true
	}
}

func (a accessRules) Stage(c gate.Change) {
	for name, p := range c.Ports {
		a.kernel.seal(name, p.Sent || p.Received || p.Lost)
	}
}

func (a accessRules) Apply(c gate.Change) error {
	a.Stage(c)
	return nil
}

func (a accessRules) Sealed([]string) map[string]bool {
	a.kernel.mu.Lock()
	defer a.kernel.mu.Unlock()
	return maps.Clone(a.kernel.sealed)
}

func (a accessRules) Review(judge func(gate.Flow) gate.Fate) (int, error) {
	a.kernel.mu.Lock()
	defer a.kernel.mu.Unlock()
	a.kernel.lastReview = judge
	return 0, nil
}

func (accessRules) Prepare(func() []netip.Prefix) error             { return nil }
func (accessRules) ReadLog(context.Context, func(acl.Denial)) error { return nil }
