package host

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Exposure describes the host's own presence on the overlay, like hostnet.Exposure.
type Exposure struct {
	Addresses []netip.Prefix
	Underlay  []netip.Addr
	Workloads []netip.Addr
	// Rules say how the host routes. The Host adds the rules that follow from its ports and addresses.
	Rules firewall.Rules
}

// Expose replaces the host's presence on the overlay. The Host keeps e, so the caller must not change it.
func (h *Host) Expose(e Exposure) error {
	if err := h.checkOpen(); err != nil {
		return err
	}
	h.firewall.SetWorkload(portlessWorkloads, workloadWith(e.Workloads))
	h.ageNewcomers()
	h.expectRun()

	before := h.exposure.current().Addresses
	err := h.exposure.set(e)
	if !slices.Equal(before, e.Addresses) {
		h.observers.notify("")
	}
	_, _ = h.applyRouting() // Run retries
	h.followPeerGuard()
	_ = h.firewall.Check()
	return err
}

// exposure maintains the host's addresses and the routes that keep underlay addresses off the bridge.
type exposure struct {
	bridge string
	log    *slog.Logger
	want   atomic.Pointer[Exposure]

	mu      sync.Mutex     // held while addresses or routes are changed
	surplus []netip.Prefix // addresses that could not be removed yet
	adopted bool           // want has only the addresses of the previous run
}

// adopt makes the addresses that a previous run has left on the bridge count as the current Exposure. The
// firewall then keeps guarding their subnets, and the first call of set removes those that it does not list.
func (x *exposure) adopt() error {
	addrs, err := device.MarkedAddresses(x.bridge)
	if len(addrs) > 0 {
		x.want.Store(&Exposure{Addresses: addrs})
		x.adopted = true
	}
	return err
}

// DisownAddresses makes the Host leave the addresses of previous runs alone. It is for a node, which has its own
// records of them, and must be the first call after Open.
func (h *Host) DisownAddresses() {
	h.exposure.mu.Lock()
	defer h.exposure.mu.Unlock()

	h.exposure.want.Store(nil)
	h.exposure.adopted = false
}

func (x *exposure) current() Exposure {
	if e := x.want.Load(); e != nil {
		return *e
	}
	return Exposure{}
}

// subnets returns the subnets of the host's addresses.
func (e Exposure) subnets() (list []netip.Prefix) {
	for _, addr := range e.Addresses {
		list = append(list, addr.Masked())
	}
	return list
}

func (x *exposure) set(e Exposure) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	old, adopted := x.want.Swap(&e), x.adopted
	x.adopted = false
	if old != nil && !adopted && slices.Equal(old.Addresses, e.Addresses) && slices.Equal(old.Underlay, e.Underlay) {
		return nil
	}
	if old != nil {
		x.surplus = append(x.surplus, old.Addresses...)
	}
	done, err := x.apply(e)
	if len(done) > 0 {
		x.log.Info("host configured", "what", "addresses of the host", "changes", strings.Join(done, ", "))
	}
	return err
}

func (x *exposure) repair(context.Context) (device.Changes, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	e := x.current()
	if x.adopted || len(e.Addresses) == 0 && len(x.surplus) == 0 {
		return nil, nil
	}
	return x.apply(e)
}

// apply pins the underlay routes before it adds the addresses, so that no packet for a peer is ever
// routed to the bridge. It removes old addresses last, so that the subnet's route stays in place.
func (x *exposure) apply(e Exposure) (done device.Changes, err error) {
	gateways, err := device.DefaultGateways(x.bridge)
	errs := []error{err}
	if err == nil {
		underlay := slices.Concat(e.Underlay, gateways)
		slices.SortFunc(underlay, netip.Addr.Compare)
		done, err = device.PinRoutes(x.bridge, e.Addresses, slices.Compact(underlay))
		errs = append(errs, err)
		if len(done) > 0 {
			x.log.Warn("overlay range overlaps with underlay addresses, keeping them off the bridge", "routes", done, "range", e.subnets())
		}
	}
	for _, addr := range e.Addresses {
		changes, err := device.AddAddress(x.bridge, addr)
		done, errs = append(done, changes...), append(errs, err)
	}
	x.surplus = slices.DeleteFunc(x.surplus, func(addr netip.Prefix) bool {
		if slices.Contains(e.Addresses, addr) {
			return true
		}
		err := device.RemoveAddress(x.bridge, addr)
		errs = append(errs, err)
		return err == nil
	})
	return done, errors.Join(errs...)
}
