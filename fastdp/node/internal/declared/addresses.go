package declared

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"sort"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// readyTimeout is how long a host waits for its own address before it lists its holdings. In a new
// cluster, the host allocates that address at about the time of the request.
const readyTimeout = time.Second

// A holding is an address that a host has allocated.
type holding struct {
	Addr  netip.Prefix `json:"addr"`
	Owner string       `json:"owner"`
	// Yields says that the address is the host's own, and that the host can replace it.
	Yields bool `json:"yields,omitempty"`
	// Exited says that the owner is a container in its grace period, which a claim ends.
	Exited bool `json:"exited,omitempty"`

	host gossip.Member
}

// conflict returns the error for an item that needs the address.
func (h holding) conflict() error {
	place := backup.Host{Peer: h.host.Name, Nickname: h.host.Nickname}
	if strings.HasPrefix(h.Owner, overlayip.HostID) {
		return fmt.Errorf("%s is an address of the host %s itself; stop its workloads in that network, or hide the address", h.Addr.Addr(), place)
	}
	return fmt.Errorf("%s belongs to %s on %s", h.Addr.Addr(), h.Owner, place)
}

func (m *Manager) handleHoldings(ctx context.Context, _ peer.Name, _ struct{}) (list []holding, err error) {
	poll(ctx, readyTimeout, func() bool { return m.cfg.Ready() == nil })

	if err := m.yielding.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer m.yielding.Release(1)

	for _, o := range m.cfg.Pools.Owners() {
		att, known := m.cfg.Attachments.Get(o.Owner)
		exited := known && !att.Keep && !att.IsHost() && !m.cfg.Machine.Present(att)
		for _, addr := range o.Addrs {
			list = append(list, holding{Addr: addr, Owner: o.Owner, Yields: m.canYield(o.Owner, addr), Exited: exited})
		}
	}
	return list, nil
}

// survey finds out which addresses are in use. The result only serves to plan: if a host does not
// answer, its allocator still refuses the claims for its addresses.
func (r *run) survey(ctx context.Context) {
	hosts := r.hosts()
	answers := askAll(hosts, func(host gossip.Member) (list []holding) {
		if r.calls.Call(ctx, host.Name, holdingsMethod, struct{}{}, &list) != nil {
			return nil
		}
		return list
	})

	r.holders = map[netip.Addr]holding{}
	for i, list := range answers {
		for _, h := range filter(list, func(h holding) bool { return h.Addr.IsValid() }) {
			h.host = hosts[i]
			r.holders[h.Addr.Addr()] = h
		}
	}

	if r.cfg.Pools.V4 != nil {
		r.ring = r.cfg.Pools.V4.Status().Entries
	}
}

// A purpose says what a backup uses an address for.
type purpose int

const (
	forWorkload purpose = iota + 1 // or for its shared gateway
	forThisHost
	forOtherHost
)

// addressesIn returns all addresses that a backup assigns. own is this host's part, or nil.
func addressesIn(c backup.Cluster, own *backup.Host) map[netip.Addr]purpose {
	all := map[netip.Addr]purpose{}
	for _, h := range c.Hosts {
		for _, e := range h.Exposed {
			all[e.Address.Addr()] = forOtherHost
		}
		for _, w := range h.Workloads {
			for _, p := range w.Addresses {
				all[p.Addr()] = forWorkload
			}
			if w.Gateway.IsValid() {
				all[w.Gateway] = forWorkload
			}
		}
	}

	if own != nil {
		for _, e := range own.Exposed {
			all[e.Address.Addr()] = forThisHost
		}
	}
	return all
}

// expectAddresses keeps all hosts from allocating the addresses that have not been restored yet. own is
// this host's part, or nil.
func (r *run) expectAddresses(ctx context.Context, own *backup.Host) error {
	var ownAddrs map[netip.Addr]purpose
	if own != nil {
		ownAddrs = addressesIn(backup.Cluster{Hosts: []backup.Host{*own}}, nil)
	}

	var missing []netip.Addr
	ofOthers := 0
	for addr := range r.assigned {
		h, held := r.holders[addr]
		vacant := !held || h.Exited || r.mustYield(h)
		if !vacant || r.directory.IsExpected(addr) || r.directory.WithAddress(addr).Live() {
			continue
		}

		missing = append(missing, addr)
		if ownAddrs[addr] == 0 {
			ofOthers++
		}
	}

	if !r.dryRun {
		if err := r.directory.Expect(ctx, missing); err != nil {
			return err
		}
	}

	// These reservations outlast the call, and can fill a small subnet.
	if ofOthers > 0 {
		r.report("reservation for other hosts", backup.Created, fmt.Sprintf("%d of their addresses, for a week", ofOthers))
	}
	return nil
}

// stopExpecting ends the protection of the addresses that this host has restored. It handles them
// all at once, because each change makes every host rebuild its allocator's exclusions.
func (r *run) stopExpecting() error {
	restored, err := r.local()
	for addr := range addressesIn(backup.Cluster{Hosts: []backup.Host{restored}}, nil) {
		r.directory.StopExpecting(addr)
	}
	return err
}

// addressObstacle returns why an owner on this host cannot claim an address, as far as that is known.
func (r *run) addressObstacle(p netip.Prefix, owner string) error {
	addr := p.Addr()
	if record := r.directory.WithAddress(addr); record.Live() {
		return fmt.Errorf("%s belongs to %s", addr, record.Owner())
	}

	h, held := r.holders[addr]
	isOwn := h.Owner == owner && h.host.Name == r.cfg.Router.Self().Name // after an interruption
	if held && !isOwn && !h.Exited {
		return h.conflict()
	}
	return cmp.Or(r.familyObstacle(addr), r.cfg.Pools.CheckClaim(addr), r.rangeObstacle(addr))
}

func (r *run) familyObstacle(addr netip.Addr) error {
	if addr.Is6() && r.cfg.Pools.V6 == nil {
		return overlayip.Disabled(addr, r.cfg.Terms)
	}
	return nil
}

// subnetObstacle is like rangeObstacle for all addresses of a subnet.
func (r *run) subnetObstacle(subnet netip.Prefix) error {
	err := r.rangeObstacle(subnet.Addr())
	for _, entry := range r.ring {
		first, _ := netip.ParseAddr(entry.Token) // the allocator has formatted it
		if subnet.Contains(first) {
			err = cmp.Or(err, r.rangeObstacle(first))
		}
	}
	return err
}

// rangeObstacle returns an error if an address lies in the range of an unreachable peer, such as
// this host before its reinstallation. Each claim would wait for that peer.
func (r *run) rangeObstacle(addr netip.Addr) error {
	next := sort.Search(len(r.ring), func(i int) bool {
		first, _ := netip.ParseAddr(r.ring[i].Token) // the allocator has formatted it
		return addr.Less(first)
	})
	if next == 0 || !r.cfg.Range.Contains(addr) || r.ring[next-1].IsKnownPeer {
		return nil
	}

	owner := backup.Host{Peer: r.ring[next-1].Peer, Nickname: r.ring[next-1].Nickname}
	return fmt.Errorf("%s is in the range of the unreachable host %s; start that host, or use %s if it is lost",
		addr, owner, r.cfg.Terms.Of(nodeext.TermTakeOver))
}
