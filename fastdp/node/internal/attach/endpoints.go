package attach

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/namespace"
)

// Endpoints implements [nodeext.Endpoints], which documents the methods.
type Endpoints struct{ *Manager }

func (m Endpoints) InUse(addr netip.Addr) bool {
	return slices.ContainsFunc(m.WithAddress(addr), m.machine.Present)
}

func (m Endpoints) Awaits(netns string) bool { return len(lookup(m.Table, m.unlocated, netns)) > 0 }

func (m Endpoints) Create(ctx context.Context, e nodeext.Endpoint) (net.HardwareAddr, error) {
	att := store.Attachment{
		ID: e.ID, Interface: device.DefaultInterface, Port: e.Port, Addresses: e.Addresses, MTU: m.cfg.MTU, Network: e.Network, NetworkID: e.NetworkID,
	}
	if err := m.Put(att); err != nil {
		return nil, err
	}
	var mac net.HardwareAddr
	err := m.cfg.Rules.Sync(ctx, true)
	if err == nil {
		mac, err = m.cfg.Host.Prepare(ctx, hostnet.Attachment{
			Port: e.Port, Interface: e.Interface, MAC: e.MAC, Addresses: e.Addresses, Network: att.NetworkSubnet(),
		})
	}
	if err != nil {
		return nil, errors.Join(err, m.Delete(e.ID))
	}
	return mac, nil
}

func (m Endpoints) Remove(ctx context.Context, id string) error {
	att, _ := m.Get(id)
	defer m.Services.Refresh(id) // before another container can get the address
	m.Names.Unregister(id)
	if err := m.unwire(ctx, att.Port); err != nil {
		return err
	}
	return m.Delete(id)
}

// locateTimeout limits how long Docker waits for an endpoint's lock and rules before it starts the container.
const locateTimeout = 5 * time.Second

func (m Endpoints) Locate(port, netns string) bool {
	id, known := m.OfPort(port)
	ctx, cancel := context.WithTimeout(context.Background(), locateTimeout)
	defer cancel()
	_ = m.Update(ctx, id, func(att store.Attachment) error { // Describe tries again when the container has started
		att = m.inSandbox(att, netns)
		m.machine.Rules.Forget(att.Namespace)
		defer m.Services.resume(att.Namespace)
		return errors.Join(m.Put(att), m.Services.await(ctx, att))
	})
	return known
}

func (m Endpoints) Appeared(ns namespace.Ref) {
	for _, att := range lookup(m.Table, m.unlocated, ns.Path) { // Locate verifies the path
		m.Locate(att.Port, ns.Path)
	}
	ctx, cancel := context.WithTimeout(context.Background(), locateTimeout)
	defer cancel()
	for _, att := range m.withIdentity(ns.Identity) { // the reconciler may have found the namespace first
		_ = m.Services.await(ctx, att)
	}
}

// inSandbox returns the record of an endpoint with the path that Docker has reported for its namespace.
func (m Endpoints) inSandbox(att store.Attachment, netns string) store.Attachment {
	att.NetNS, att.Entry = netns, att.Path() // this process may not see Docker's path
	if att.Namespace.IsZero() {
		att.Entry = ""
	}
	return m.locate(att, false)
}

func (m Endpoints) Describe(ctx context.Context, id, port, container, netns string, names []string) (found bool, err error) {
	err = m.Update(ctx, id, func(before store.Attachment) error {
		found = before.Port == port
		if !found {
			return nil
		}
		att := m.inSandbox(before, netns)
		att.Container, att.Names = container, nil
		for _, name := range m.Names.Scoped(att, names) { // the order matters for reverse lookups
			if !slices.Contains(att.Names, name) {
				att.Names = append(att.Names, name)
			}
		}
		if err := m.Put(att); err != nil {
			return err
		}
		m.Services.Refresh(id)
		return m.Names.Replace(before, att)
	})
	return found, err
}

func (m Endpoints) NetworkOf(id string) (network string, known bool) {
	att, known := m.Get(id)
	return att.Network, known
}

func (m Endpoints) InNamespace(id namespace.Identity) (list []nodeext.Endpoint) {
	for _, att := range m.Manager.InNamespace(id) {
		list = append(list, nodeext.Endpoint{
			ID: att.ID, Port: att.Port, Addresses: att.Addresses, Network: att.Network, NetworkID: att.NetworkID, Exit: att.Routes == ExitRoutes,
			AllowFrom: att.AllowFrom, AllowTo: att.AllowTo,
		})
	}
	return list
}
