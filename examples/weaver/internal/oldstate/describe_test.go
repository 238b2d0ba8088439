package oldstate

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/addressbook"
)

// A description has one fact on each line. It names its fields one by one, so that a new field in a
// status does not change the descriptions of all releases.
type description struct{ lines []string }

func (d *description) add(format string, args ...any) {
	d.lines = append(d.lines, fmt.Sprintf(format, args...)+"\n")
}

// describe returns what a host's node knows, sorted by line. It closes the node.
func (s sample) describe(release, host string, n *node.Node) string {
	var d description
	status := n.Status()

	// The first two releases had no identity keys, so their hosts get random keys.
	if release != "0.1" && release != "0.2" {
		d.add("identity key %x", n.Parts().Router.IdentityKey().Public())
	}

	d.add("identity %s, short ID %d", status.Mesh.Name, status.Mesh.ShortID)
	d.addAddresses(n, status)
	d.addNetworks(n, status)
	d.addWorkloads(n)

	require.NoError(s.t, n.Close())
	d.addKnownPeers(s.addressBook(host))

	slices.Sort(d.lines)
	return strings.Join(d.lines, "")
}

// addressBook returns the book that a host's router has stored when it stopped.
func (s sample) addressBook(host string) addressbook.Book {
	var stored struct{ Book json.RawMessage }
	c := node.Config{Dir: filepath.Join(s.dir, host)}
	c.Ext = nodeext.Options{Inspect: func(state nodeext.State) error {
		state.Get("peers", &stored)
		return nil
	}}
	require.NoError(s.t, s.hosts.Host(host).Reset(s.t.Context(), c))
	if stored.Book == nil { // release 0.1 stored no peers
		return addressbook.Book{}
	}

	book, err := addressbook.Parse(stored.Book)
	require.NoError(s.t, err)
	return book
}

func (d *description) addKnownPeers(book addressbook.Book) {
	for _, m := range book.Members {
		d.add("known peer %s at %s", m.Name, m.Addr)
	}
	for _, addr := range book.Unnamed {
		d.add("known peer at %s", addr)
	}
}

func (d *description) addAddresses(n *node.Node, status node.Status) {
	d.add("ring of %s, seeds %v, voters %v", status.IPAM.Range, status.IPAM.Seeds, status.IPAM.Voters)
	for _, e := range status.IPAM.Entries {
		d.add("ring range %s, size %d, owner %s", e.Token, e.Size, e.Peer)
	}

	// After so long an absence, the IPv4 allocations are in doubt until a peer has confirmed the ring.
	for _, h := range status.IPAM.InDoubt {
		d.add("allocation [%s] for %s", h.Addr, h.Owner)
	}

	owners := n.Parts().IPAM.Owners()
	if v6 := n.Parts().IPAM6; v6 != nil {
		owners = append(owners, v6.Owners()...)
	}
	for _, o := range owners {
		d.add("allocation %v for %s", o.Addrs, o.Owner)
	}
}

func (d *description) addNetworks(n *node.Node, status node.Status) {
	for _, network := range status.Networks.Networks {
		d.add("network %s, ID %s, subnets %s %s", network.Name, network.ID, network.Subnet, network.Subnet6)
	}
	for _, s := range n.Parts().Networks.Services() {
		d.add("service %s at %v, backends %v", s.Name, s.Addrs, slices.Concat(s.Backends, s.Standby))
	}
	for _, r := range status.Routes {
		for _, g := range r.Gateways {
			d.add("route %s, gateway %s", r, g.Peer)
		}
	}
	for _, e := range n.Parts().Names.Entries() {
		if e.Tombstone == 0 {
			d.add("name %s at %s, owner %s", e.Hostname, e.Addr, e.Owner)
		}
	}
}

func (d *description) addWorkloads(n *node.Node) {
	for _, w := range slices.Concat(n.Workloads(), n.HostInterfaces()) {
		facts := []string{fmt.Sprint("workload ", w.ID, " ", w.Addresses)}
		addIf := func(present bool, fact ...any) {
			if present {
				facts = append(facts, fmt.Sprint(fact...))
			}
		}

		addIf(w.Interface != "", "interface ", w.Interface)
		addIf(w.MAC != nil, "MAC ", w.MAC)
		addIf(w.Network != "", "network ", w.Network)
		addIf(len(w.Names) > 0, "names ", w.Names)
		addIf(w.Service != "", "service ", w.Service)
		addIf(w.AllowFrom != nil, "allow-from ", w.AllowFrom)
		addIf(w.AllowTo != nil, "allow-to ", w.AllowTo)
		addIf(w.TAP, "TAP")
		addIf(w.DHCP, "DHCP")
		addIf(w.Keep, "kept")
		addIf(w.Movable, "movable")
		d.add("%s", strings.Join(facts, ", "))
	}
}
