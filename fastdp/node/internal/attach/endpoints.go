package attach

import (
	"context"
	"errors"
	"net"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/host/device"
)

// Endpoints implements [nodeext.Endpoints], which documents the methods.
type Endpoints struct{ *Manager }

func (m Endpoints) Create(ctx context.Context, e nodeext.Endpoint) (net.HardwareAddr, error) {
	att := store.Attachment{
		ID: e.ID, Interface: device.DefaultInterface, Port: e.Port, Addresses: e.Addresses, MTU: m.cfg.MTU, Network: e.Network, NetworkID: e.NetworkID,
	}
	if err := m.Put(att); err != nil {
		return nil, err
	}
	mac, err := m.cfg.Host.Prepare(ctx, hostnet.Attachment{
		Port: e.Port, Interface: e.Interface, MAC: e.MAC, Addresses: e.Addresses, Network: att.NetworkSubnet(),
	})
	if err != nil {
		return nil, errors.Join(err, m.Delete(e.ID))
	}
	return mac, nil
}

func (m Endpoints) Remove(ctx context.Context, id string) error {
	att, _ := m.Get(id)
	defer m.Services.Refresh() // before another container can get the address, or the namespace's inode number
	m.Names.Unregister(id)
	if err := m.unwire(ctx, att.Port); err != nil {
		return err
	}
	return m.Delete(id)
}

func (m Endpoints) Locate(port, netns string) bool {
	id, _ := m.OfPort(port)
	att, known := m.Get(id)
	if known {
		m.WithLock(att, func(att store.Attachment) {
			att.NetNS = netns
			_ = m.Put(att) // Describe tries again when the container has started
		})
		m.Services.Refresh()
	}
	return known
}

func (m Endpoints) Describe(ctx context.Context, id, port, container, netns string, names []string) (found bool, err error) {
	err = m.Update(ctx, id, func(before store.Attachment) error {
		if found = before.Port == port; !found {
			return nil
		}
		att := before
		att.Container, att.NetNS, att.Names = container, netns, nil
		for _, name := range m.Names.Scoped(att, names) { // the order matters for reverse lookups
			if !slices.Contains(att.Names, name) {
				att.Names = append(att.Names, name)
			}
		}
		if err := m.Put(att); err != nil {
			return err
		}
		return m.Names.Replace(before, att)
	})
	return found, err
}

func (m Endpoints) InNamespace(netns string) (list []nodeext.Endpoint) {
	for _, att := range m.Table.InNamespace(netns) {
		list = append(list, nodeext.Endpoint{
			ID: att.ID, Port: att.Port, Addresses: att.Addresses, Network: att.Network, NetworkID: att.NetworkID, Exit: att.Routes == ExitRoutes,
		})
	}
	return list
}
