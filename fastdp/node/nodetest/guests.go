package nodetest

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/base/chans"
)

// StartGuest lets a virtual machine send frames on its TAP device, as it does when its hypervisor starts it or
// completes a migration. An incoming workload then moves to this host. StartGuest does nothing if the device does
// not exist.
func (h *Host) StartGuest(w node.Workload) {
	k := h.kernel
	if a, _ := k.fake.Attachment(w.Port); !a.TAP {
		return
	}
	started := k.guestStarted(w.Port)
	k.mu.Lock()
	defer k.mu.Unlock()
	if !chans.IsClosed(started) {
		close(started)
	}
}

// guestStarted returns the channel that StartGuest closes.
func (k *kernel) guestStarted(port string) chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.guests[port] == nil {
		k.guests[port] = make(chan struct{})
	}
	return k.guests[port]
}

// Held implements machine.Devices. A simulated hypervisor holds a device from StartGuest until the guest
// has moved, which closes the port.
func (k *kernel) Held(port string) bool {
	k.mu.Lock()
	started := k.guests[port]
	k.mu.Unlock()

	return started != nil && chans.IsClosed(started) && !k.isSuspended(port)
}

func (k *kernel) removeGuest(port string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.guests, port)
}

// guests implements machine.Guests. Simulated workloads have no neighbour tables and no connections.
type guests struct{ kernel *kernel }

func (b *bridge) OpenGuests() machine.Guests { return guests{b.kernel} }

func (g guests) SetGateways(list []guest.Gateway) error {
	g.kernel.mu.Lock()
	defer g.kernel.mu.Unlock()
	g.kernel.gateways = nil
	for _, gateway := range list {
		g.kernel.gateways = append(g.kernel.gateways, gateway.Addr)
	}
	return nil
}

func (g guests) AwaitFrame(ctx context.Context, vm guest.Guest) error {
	select {
	case <-g.kernel.guestStarted(vm.Port):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (guests) Announce(context.Context, guest.Guest) error               { return nil }
func (guests) Connections([]netip.Addr) ([]machine.Connection, error)    { return nil, nil }
func (guests) AdoptConnections([]netip.Addr, []machine.Connection) error { return nil }
