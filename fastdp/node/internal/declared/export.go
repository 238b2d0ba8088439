package declared

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	// pageSize is the number of bytes after which a response ends, so that it arrives in time on
	// a slow link.
	pageSize = 128 << 10
	// maxPages bounds the responses of a faulty peer.
	maxPages = 512

	unreachable = "it is unreachable"
)

// A page is a host's part with some of its workloads.
type page struct {
	Host backup.Host `json:"host"`
	More bool        `json:"more,omitempty"`
}

// handleExport returns the page with the workloads whose IDs follow after.
func (m *Manager) handleExport(_ context.Context, _ peer.Name, after string) (page, error) {
	h, err := m.local()
	if err != nil {
		return page{}, err
	}

	if after == "" {
		h.Missed = cmp.Or(m.setAside(), m.cfg.Attachments.Incomplete())
	} else {
		h = backup.Host{Workloads: slices.DeleteFunc(h.Workloads, func(w backup.Workload) bool { return w.ID <= after })}
	}

	size := 0
	for i, w := range h.Workloads {
		if size > pageSize {
			h.Workloads = h.Workloads[:i]
			return page{Host: h, More: true}, nil
		}
		encoded, _ := json.Marshal(w) // the encoding of the response reports the error
		size += len(encoded)
	}
	return page{Host: h}, nil
}

// setAside returns why this host's part is incomplete because of a former peer name, or "".
func (m *Manager) setAside() string {
	peers, err := m.cfg.Store.FormerPeers()
	if err != nil {
		return err.Error()
	}

	for _, former := range peers {
		if len(former.Declared()) > 0 {
			return "it has set aside the workloads, names or routes of peer " + former.Name.String()
		}
	}
	return ""
}

// fetch asks a host for all pages of its part.
func (m *Manager) fetch(ctx context.Context, from peer.Name) (h backup.Host, err error) {
	after := ""
	for i := range maxPages {
		var p page
		if err := m.calls.Call(ctx, from, exportMethod, after, &p); err != nil {
			return backup.Host{}, err
		}

		if i == 0 {
			h = p.Host
		} else {
			h.Workloads = append(h.Workloads, p.Host.Workloads...)
		}
		if !p.More || len(h.Workloads) == 0 {
			return h, nil
		}
		after = h.Workloads[len(h.Workloads)-1].ID
	}
	return backup.Host{}, errors.New("its part is too large")
}

// partOf returns a host's part, or a part that says why the host was missed.
func (m *Manager) partOf(ctx context.Context, member gossip.Member) backup.Host {
	h, err := m.fetch(ctx, member.Name)
	h.Peer, h.Nickname = member.Name, member.Nickname

	switch {
	case errors.Is(err, rpc.ErrNoAnswer) && member.Leaf: // it counts as present for another half minute
		h.Missed = backup.LeafAway
	case errors.Is(err, rpc.ErrNoAnswer):
		h.Missed = "it does not answer; it may run Weave Net"
	case errors.Is(err, gossip.ErrUnreachable):
		h.Missed = unreachable
	case err != nil:
		h.Missed = err.Error()
	}
	return h
}

// Export implements node.Node.Export.
func (m *Manager) Export(ctx context.Context) (backup.Cluster, error) {
	if err := m.waitSync(ctx); err != nil {
		return backup.Cluster{}, err
	}

	all := parts{}
	answers := askAll(m.hosts(), func(member gossip.Member) backup.Host { return m.partOf(ctx, member) })
	for _, h := range answers {
		all[h.Peer] = &h
	}
	if err := ctx.Err(); err != nil {
		return backup.Cluster{}, err
	}

	networks := m.exportedNetworks() // after the parts, so that they include the network of a new workload
	m.addRangeOwners(all)
	m.addKnownRoutes(all, networks)
	if err := m.addMovables(all, networks); err != nil {
		return backup.Cluster{}, err
	}
	m.excuseAwayLeaves(all)

	c := backup.Cluster{Version: backup.Version, Range: m.cfg.Range, Range6: m.cfg.Pools.Range6()}
	if m.cfg.DNS.Table != nil {
		c.Domain = m.cfg.Domain
	}

	for _, n := range networks {
		c.Networks = append(c.Networks, backup.Network{Name: n.Name, Subnet: n.Subnet, Subnet6: n.Subnet6})
	}
	slices.SortFunc(c.Networks, func(a, b backup.Network) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
	})

	for _, h := range all {
		sortPart(h)
		c.Hosts = append(c.Hosts, *h)
	}
	if len(all) == 1 {
		c.Hosts = append(c.Hosts, m.unreachedTargets()...)
	}
	slices.SortFunc(c.Hosts, func(a, b backup.Host) int {
		return cmp.Or(cmp.Compare(a.Nickname, b.Nickname), cmp.Compare(a.Peer, b.Peer))
	})
	return c, nil
}

// parts holds the parts of an export.
type parts map[peer.Name]*backup.Host

// of returns the part of a host, and adds a part for a host that is not in the mesh.
func (p parts) of(name peer.Name, nickname string) *backup.Host {
	if p[name] == nil {
		p[name] = &backup.Host{Peer: name, Missed: unreachable}
	}
	p[name].Nickname = cmp.Or(p[name].Nickname, nickname)
	return p[name]
}

// addRangeOwners adds the unreachable hosts. The mesh forgets them, but the ring does not.
func (m *Manager) addRangeOwners(all parts) {
	if m.cfg.Pools.V4 == nil {
		return
	}
	for _, owner := range m.cfg.Pools.V4.Status().Peers {
		if !owner.Peer.IsStation() {
			all.of(owner.Peer, owner.Nickname)
		}
	}
}

// excuseAwayLeaves marks the parts that are missing only because a leaf is away.
func (m *Manager) excuseAwayLeaves(all parts) {
	for _, name := range m.cfg.AwayLeaves() {
		if h := all[name]; h != nil && h.Missed == unreachable {
			h.Missed = backup.LeafAway
		}
	}
}

// unreachedTargets returns a part for each configured peer that is not connected. Otherwise a
// reinstalled host that has not met its cluster would pass an empty export off as complete.
func (m *Manager) unreachedTargets() (list []backup.Host) {
	for _, target := range m.cfg.Router.Status().Targets {
		if target.Direct && !target.Self && target.State != "connected" {
			list = append(list, backup.Host{Nickname: target.Address, Missed: unreachable})
		}
	}
	return list
}

// addKnownRoutes adds the routes that missed hosts have announced. It omits exit routes, because
// only their gateway knows which subnets must stay closed.
func (m *Manager) addKnownRoutes(all parts, networks networksByID) {
	for _, r := range m.cfg.Networks.Routes() {
		name := networks.nameOf(r.NetworkID)
		for _, g := range r.Gateways {
			h := all.of(g.Peer, g.Nickname)
			listed := slices.ContainsFunc(h.Routes, func(own backup.Route) bool { return own.Prefix == r.Prefix && own.Network == name })
			if h.Missed != "" && r.Prefix.Bits() > 0 && !listed {
				h.Routes = append(h.Routes, backup.Route{Prefix: r.Prefix, Network: name, NoMasquerade: g.NoMasquerade, Inbound: g.Inbound})
			}
		}
	}
}

// addMovables lists each movable workload once, under the host that the cluster's record names.
// During a move, two hosts or no host may have answered with the workload.
func (m *Manager) addMovables(all parts, networks networksByID) error {
	for _, h := range all {
		h.Workloads = slices.DeleteFunc(h.Workloads, func(w backup.Workload) bool {
			r := m.directory.Get(w.ID)
			return w.Movable && r.Live() && r.Host != h.Peer
		})
	}

	for _, r := range m.directory.Workloads(func(movable.Record) bool { return true }) {
		h := all.of(r.Host, r.Nickname)
		if slices.ContainsFunc(h.Workloads, func(w backup.Workload) bool { return w.ID == r.ID }) {
			continue
		}

		w, err := workloadOfRecord(r)
		if err != nil {
			return err
		}
		w.Network = networks.nameOf(r.NetworkID)
		h.Workloads = append(h.Workloads, w)
	}
	return nil
}

func workloadOfRecord(r movable.Record) (backup.Workload, error) {
	att, err := r.Workload()
	return workloadOf(att), err
}

func sortPart(h *backup.Host) {
	slices.SortFunc(h.Exposed, func(a, b backup.Exposure) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), a.Address.Compare(b.Address))
	})
	slices.SortFunc(h.Routes, func(a, b backup.Route) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), a.Prefix.Compare(b.Prefix))
	})
	slices.SortFunc(h.Names, func(a, b backup.Name) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Address.Compare(b.Address), cmp.Compare(a.Owner, b.Owner))
	})
	slices.SortFunc(h.Workloads, func(a, b backup.Workload) int { return cmp.Compare(a.ID, b.ID) })
}
