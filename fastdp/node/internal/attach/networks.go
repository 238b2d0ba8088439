package attach

import (
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// LookupNetwork returns the named network with a name or an ID, if a workload of this host may join it.
func (m *Manager) LookupNetwork(ctx context.Context, name string) (network.Network, error) {
	if err := m.SupportsNetworks(); err != nil {
		return network.Network{}, err
	}

	joined, err := m.cfg.Networks.Lookup(ctx, name)
	if errors.Is(err, network.ErrNotFound) {
		err = fmt.Errorf("%w; %s creates one", err, m.cfg.Terms.Of(nodeext.TermCreateNetwork))
	}
	return joined, err
}

// networkLost reports whether the cluster no longer has a named network.
func (m *Manager) networkLost(ctx context.Context, id string) bool {
	_, err := m.LookupNetwork(ctx, id)
	return errors.Is(err, network.ErrNotFound)
}

// SupportsNetworks returns an error if this host cannot have members of named networks.
func (m *Manager) SupportsNetworks() error {
	if m.cfg.Networks == nil {
		return m.NeedsRange("named networks")
	}
	if reason := m.cfg.Host.Status().Unisolated; reason != "" {
		return fmt.Errorf("%w: this host cannot isolate networks: %s", workload.ErrUnsupported, reason)
	}
	return nil
}

// NeedsRange is like [workload.NeedsRange].
func (m *Manager) NeedsRange(feature string) error { return workload.NeedsRange(feature, m.cfg.Terms) }

// checkNetwork returns the reason why a workload must be cut off, or nil.
//
// The kernel isolates networks by their subnets. A workload whose network was removed, is unknown, or has
// lost its subnet could therefore reach the members of another network. It keeps its identity, so it is
// connected again if the network comes back.
func (m *Manager) checkNetwork(att workload.Record) error {
	if m.cfg.Networks == nil || att.NetworkID == "" {
		return nil
	}
	return m.cfg.Networks.Check(att.NetworkID)
}

func (m *Manager) isCutOff(att workload.Record) bool { return m.checkNetwork(att) != nil }

// NetworkInUse returns a workload of this host in a network, or "". It implements network.Config.InUse.
func (m *Manager) NetworkInUse(joined network.Network) string {
	for _, att := range lookup(m.Table, m.byNetwork, joined.ID) {
		if !att.IsHost() && (att.Keep || m.machine.Present(att) || m.Working(att.ID)) {
			return att.ID
		}
	}

	stranded := m.Directory.Workloads(func(r movable.Record) bool {
		_, reachable := m.cfg.Bus.Member(r.Host) // a reachable host answers for itself
		return r.NetworkID == joined.ID && !reachable
	})
	if len(stranded) > 0 {
		return fmt.Sprintf("%s (stranded on %s), as recorded", stranded[0].ID, stranded[0].Place())
	}

	// Docker gets an address before it creates the endpoint.
	for _, o := range m.cfg.Pools.Owners() {
		holder := overlayip.ParseOwner(o.Owner)
		isMember := holder.Kind == overlayip.DockerEndpoint && joined.Subnet.Contains(holder.Addr)
		if isMember && len(m.WithAddress(holder.Addr)) == 0 {
			return o.Owner
		}
	}
	return ""
}
