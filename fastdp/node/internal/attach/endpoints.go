package attach

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// locateTimeout limits how long Docker waits for an endpoint's lock and rules before it starts the container.
const locateTimeout = 5 * time.Second

// Endpoints implements [nodeext.Endpoints], which documents the methods.
type Endpoints struct{ *Manager }

func (m Endpoints) InUse(addr netip.Addr) bool {
	return slices.ContainsFunc(m.WithAddress(addr), m.machine.Present)
}

func (m Endpoints) Awaits(netns string) bool { return len(lookup(m.Table, m.unlocated, netns)) > 0 }

func (m Endpoints) Create(ctx context.Context, e nodeext.Endpoint) (net.HardwareAddr, error) {
	c := &change{intent: workload.Endpoint{
		Identity: workload.Identity{
			MAC: e.MAC.String(), Addresses: e.Addresses, Network: e.Network, NetworkID: e.NetworkID,
			AllowAddresses: e.AllowAddresses, Router: e.Router,
		},
		Device: workload.Device{Port: e.Port, Interface: device.DefaultInterface, MTU: m.cfg.MTU},
		Peer:   e.Interface,
	}}

	err := m.withRecord(ctx, e.ID, func(att workload.Record) error {
		c.prev = att
		_, err := m.commit(ctx, c)
		return err
	})
	return c.endpointMAC, err
}

func (m Endpoints) Remove(ctx context.Context, id string) error {
	return m.withRecord(ctx, id, func(att workload.Record) error {
		return m.end(ctx, att, workload.Delete{KeepAddresses: true}, false)
	})
}

func (m Endpoints) Locate(port, netns string) bool {
	id, known := m.OfPort(port)
	if !known {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), locateTimeout)
	defer cancel()

	// After an error, Describe tries again when the container has started.
	_ = m.Update(ctx, id, func(att workload.Record) error {
		if att.Port != port {
			return nil
		}

		located := m.inSandbox(att, netns)
		resume := m.Clients.Suspend(located.Namespace)
		defer resume()

		att, err := m.Apply(ctx, att, located)
		return errors.Join(err, m.Clients.Await(ctx, att))
	})
	return true
}

func (m Endpoints) Appeared(netns string, id nodeext.NamespaceID) {
	for _, att := range lookup(m.Table, m.unlocated, netns) { // Locate verifies the path
		m.Locate(att.Port, netns)
	}

	// The reconciler may have found the namespace first.
	ctx, cancel := context.WithTimeout(context.Background(), locateTimeout)
	defer cancel()
	for _, att := range m.withIdentity(namespace.Identity(id)) {
		_ = m.Update(ctx, att.ID, func(att workload.Record) error { return m.Clients.Await(ctx, att) })
	}
}

// inSandbox locates an endpoint by the path that Docker has reported for its namespace.
func (m Endpoints) inSandbox(att workload.Record, netns string) workload.Locate {
	// This process may not see Docker's path.
	att.Entry = att.Path()
	if att.Namespace.IsZero() {
		att.Entry = ""
	}

	att.NetNS = netns
	return workload.Locate{Device: m.machine.Locate(att, false)}
}

func (m Endpoints) Describe(ctx context.Context, id, port, container, netns string, names []string) (found bool, err error) {
	err = m.Update(ctx, id, func(att workload.Record) error {
		found = att.Phase.Exists() && att.Port == port
		if !found {
			return nil
		}

		att, errLocate := m.Apply(ctx, att, m.inSandbox(att, netns))
		errDescribe := m.do(ctx, att, workload.Describe{Container: container, Names: m.Names.Scoped(att.Network, names)})
		return errors.Join(errLocate, errDescribe, m.cfg.Store.Flush())
	})
	return found, err
}

func (m Endpoints) SetLists(ctx context.Context, id string, from, to *allow.List) error {
	return m.Edit(ctx, id, func(att *workload.Record) error {
		att.AllowFrom = cmp.Or(from, att.AllowFrom)
		att.AllowTo = cmp.Or(to, att.AllowTo)
		return nil
	})
}

func (m Endpoints) NetworkOf(id string) (network string, known bool) {
	att, known := m.Get(id)
	return att.Network, known
}

func (m Endpoints) InNamespace(id nodeext.NamespaceID) (list []nodeext.Endpoint) {
	for _, att := range m.Manager.InNamespace(namespace.Identity(id)) {
		list = append(list, nodeext.Endpoint{
			ID:        att.ID,
			Port:      att.Port,
			Addresses: att.Addresses,
			Network:   att.Network,
			NetworkID: att.NetworkID,
			Exit:      att.Routes == workload.ExitRoutes,
			AllowFrom: att.AllowFrom,
			AllowTo:   att.AllowTo,
		})
	}
	return list
}
