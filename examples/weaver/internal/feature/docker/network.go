package docker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	engine "github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/attach"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/iplist"
	"github.com/overweave/overweave/examples/weaver/internal/owner"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/device"
	"github.com/overweave/overweave/ipam"
)

// network connects the containers of Docker networks. Docker asks for an address before it says for which container. So the
// text of the address is the ID of the attachment, and the owner of the address, as in Weave Net.
type network struct {
	core *core.Services
	host preparer

	mu       sync.Mutex
	reserved map[netip.Addr]time.Time // when an address without an endpoint was reserved: for a new container, or as the user asked
}

// preparer is the part of hostnet.Host that the driver uses.
type preparer interface {
	Prepare(context.Context, hostnet.Attachment) (net.HardwareAddr, error)
	Detach(ctx context.Context, port string) error
}

func newNetwork(s *core.Services) *network {
	return &network{core: s, host: s.Host, reserved: map[netip.Addr]time.Time{}}
}

func (n *network) Subnets() (all, standard netip.Prefix, err error) {
	if n.core.IPAM == nil {
		return all, standard, attach.ErrNoRange
	}
	return n.core.Config.Range, n.core.Config.DefaultSubnet, nil
}

func (n *network) Allocate(ctx context.Context, subnet netip.Prefix) (netip.Addr, error) {
	if n.core.IPAM == nil {
		return netip.Addr{}, attach.ErrNoRange
	}
	n.core.Attachments.Extras.Reserve(ctx)
	addr, err := n.core.IPAM.Allocate(ctx, ipam.Anonymous, subnet)
	if err == nil {
		n.reserve(addr.Addr())
	}
	return addr.Addr(), err
}

func (n *network) Claim(ctx context.Context, addr netip.Prefix) error {
	if n.core.IPAM == nil {
		return attach.ErrNoRange
	}
	id := addr.Addr().String()
	if att, known := n.core.Attachments.Get(id); known && attach.Present(att) || iplist.Has(n.core.Owners.Foreign(), addr.Addr()) || !n.reserve(addr.Addr()) {
		return fmt.Errorf("%w: address %s is already in use on this host", ipam.ErrConflict, addr.Addr())
	}
	_, err := n.core.IPAM.Verify(ctx, id) // the address may still be recorded from before a reboot
	if err == nil {
		err = n.core.IPAM.Claim(ctx, id, addr)
	}
	if err != nil {
		n.release(addr.Addr())
	}
	return err
}

// reserve records that Docker has an address, which has no endpoint yet. It returns false if the address is reserved already.
func (n *network) reserve(addr netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, known := n.reserved[addr]; known {
		return false
	}
	n.reserved[addr] = time.Now()
	if err := n.core.Owners.SetExternal(addr, false); err != nil {
		n.core.Log.Warn("address owner not stored; the address may leak if Docker crashes", "addr", addr, "err", err)
	}
	return true
}

func (n *network) inTransit(addr netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	since, known := n.reserved[addr]
	return known && time.Since(since) < transit
}

func (n *network) release(addr netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.reserved, addr)
}

// Free frees an address unless an endpoint has it: Docker may release the address of a removed container late, after the daemon
// has released it itself and given it to another container.
func (n *network) Free(ctx context.Context, addr netip.Addr) error {
	if n.core.IPAM == nil {
		return nil
	}
	id := addr.String()
	unlock, err := n.core.Attachments.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	if att, known := n.core.Attachments.Get(id); known && attach.Present(att) {
		return nil
	}
	n.release(addr)
	if err := n.core.IPAM.Free(ctx, id, addr); !errors.Is(err, ipam.ErrNotOwned) {
		return err
	}
	return nil
}

func (n *network) Connect(ctx context.Context, e plugin.Endpoint) (net.HardwareAddr, error) {
	a := n.core.Attachments
	id := e.Address.Addr().String()
	unlock, err := a.Lock(ctx, id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if old, known := a.Get(id); known && attach.Present(old) {
		return nil, fmt.Errorf("%w: a container on this host has the address %s", ipam.ErrConflict, id)
	}
	if n.core.IPAM != nil { // the end of an earlier endpoint may have freed the address since Docker has got it
		if err := n.core.IPAM.Claim(ctx, id, e.Address); err != nil {
			return nil, err
		}
	}
	att := api.Attachment{ID: id, Interface: device.DefaultInterface, Port: plugin.HostPort(e.ID), Addresses: []netip.Prefix{e.Address}, MTU: a.MTU()}
	if err := a.Put(att); err != nil {
		return nil, err
	}
	n.release(e.Address.Addr())
	mac, err := n.host.Prepare(ctx, hostnet.Attachment{Port: att.Port, Interface: plugin.ContainerPort(e.ID), MAC: e.MAC, Addresses: att.Addresses})
	if err != nil {
		return nil, errors.Join(err, a.Delete(id))
	}
	n.core.Log.Info("Docker endpoint connected", "attachment", id, "port", att.Port)
	return mac, nil
}

func (n *network) Disconnect(ctx context.Context, endpoint string) error {
	a, port := n.core.Attachments, plugin.HostPort(endpoint)
	id, known := a.OfPort(port)
	if !known {
		return n.host.Detach(ctx, port)
	}
	unlock, err := a.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	a.Names.Unregister(id)
	if err := n.host.Detach(ctx, port); err != nil {
		return err
	}
	if o := owner.Parse(id); o.Kind == owner.DockerEndpoint {
		n.reserve(o.Addr) // until Docker releases it
	}
	n.core.Log.Info("Docker endpoint removed", "attachment", id, "port", port)
	return a.Delete(id)
}

// Describe implements [engine.Networks]. It ignores endpoints of other networks.
func (n *network) Describe(ctx context.Context, e engine.Endpoint) error {
	a := n.core.Attachments
	unlock, err := a.Lock(ctx, e.Address.String())
	if err != nil {
		return err
	}
	defer unlock()
	att, known := a.Get(e.Address.String())
	if !known || att.Port != plugin.HostPort(e.ID) {
		return nil
	}
	before := att
	att.Container, att.NetNS, att.Names = e.Container, e.NetNS, e.Names
	if err := a.Put(att); err != nil {
		return err
	}
	return errors.Join(a.Names.Replace(before, att), device.Announce(e.NetNS, att.Port))
}

// transit is more than the time between the allocation of an address and the creation of its endpoint.
const transit = 30 * time.Second

// Reconcile implements [engine.Networks]. Addresses are lost if Docker or the daemon ends between two calls.
func (n *network) Reconcile(ctx context.Context, inUse []netip.Addr) error {
	if n.core.IPAM == nil {
		return nil
	}
	var errs []error
	for _, o := range n.core.IPAM.Owners() {
		holder := n.core.Owners.Lookup(o.Owner)
		if holder.Kind != owner.DockerEndpoint {
			continue
		}
		addr := holder.Addr
		_, attached := n.core.Attachments.Get(o.Owner)
		switch {
		case attached, n.inTransit(addr): // an attachment is released when its interface is gone
		case slices.Contains(inUse, addr):
			n.reserve(addr)
		default:
			n.core.Log.Info("leaked Docker endpoint address freed", "addr", addr)
			errs = append(errs, n.Free(ctx, addr))
		}
	}
	return errors.Join(errs...)
}
