// Package nodetest runs nodes on simulated hosts, for testing programs that use package node.
//
// The nodes are real, including their mesh, encryption, address allocation, networks, services, DNS table and
// files. Only the kernel and the underlay are simulated, so a test needs no privileges, runs on any system, and
// can use testing/synctest:
//
//	network := nodetest.NewNetwork(t, time.Millisecond)
//	a, b := network.Host("a"), network.Host("b")
//	first, err := a.Join(ctx, node.Config{Password: "secret"})
//	second, err := b.Join(ctx, node.Config{Password: "secret", Peers: []string{"a"}})
//
//	a.AddNetNS("db")
//	b.AddNetNS("web")
//	db, err := first.Attach(ctx, node.Request{NetNS: "db", Names: []string{"db"}})
//	web, err := second.Attach(ctx, node.Request{NetNS: "web"})
//	time.Sleep(time.Second)          // gossip is asynchronous; under synctest, this takes no time
//	addrs := b.Resolve(web, "db")    // the address of db
//
// The kernel of a host is the fake of package hostnettest; see [Host.Machine].
//
// Workloads send no packets. A test looks at their interfaces, their rules for services and their DNS answers
// instead, and asks [Network.Decide] whether their access rules allow a connection. Under testing/synctest, create the network inside the bubble.
package nodetest

import (
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/overweave/overweave/internal/rig/underlay"
)

// A Network connects simulated hosts. It is safe for concurrent use.
type Network struct {
	t        testing.TB
	dir      string
	underlay *underlay.Network

	mu    sync.Mutex
	hosts map[string]*Host
	cut   map[[2]string]bool // by the test, with the smaller name first

	outside map[string]outsideName // by full name
}

// NewNetwork returns a network in which all hosts can reach each other, with the given one-way delay. When the
// test ends, the nodes are closed and their files are deleted.
func NewNetwork(t testing.TB, delay time.Duration) *Network {
	n := &Network{t: t, dir: t.TempDir(), underlay: underlay.New(delay), hosts: map[string]*Host{}, cut: map[[2]string]bool{}, outside: map[string]outsideName{}}
	t.Cleanup(func() {
		for _, h := range n.all() {
			h.stop()
		}
	})
	return n
}

// Host returns the host with a name, and creates it if necessary. Use the name in node.Config.Peers.
func (n *Network) Host(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hosts[name] == nil {
		n.hosts[name] = newHost(n, name, len(n.hosts))
	}
	return n.hosts[name]
}

func (n *Network) all() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Values(n.hosts))
}

// Cut silently drops all traffic between two hosts. Their nodes can still reach each other via other hosts, so a
// partition needs a cut between each host on one side and each host on the other side.
func (n *Network) Cut(a, b string) { n.setCut(a, b, true) }

// Heal undoes [Network.Cut].
func (n *Network) Heal(a, b string) { n.setCut(a, b, false) }

func (n *Network) setCut(a, b string, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[[2]string{min(a, b), max(a, b)}] = cut
	n.underlay.SetCut(a, b, cut)
}

// isolated calls f while nothing that a host sends arrives, and then resets the host's connections.
func (n *Network) isolated(host string, f func()) {
	others := slices.DeleteFunc(n.all(), func(h *Host) bool { return h.name == host })
	for _, other := range others {
		n.underlay.SetCut(host, other.name, true)
	}
	f()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, other := range others {
		n.underlay.Reset(host, other.name)
		n.underlay.SetCut(host, other.name, n.cut[[2]string{min(host, other.name), max(host, other.name)}])
	}
}
