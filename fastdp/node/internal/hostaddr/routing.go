package hostaddr

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/base/backoff"
)

// underlayInterval is the interval at which new peers and DNS servers are looked for.
const underlayInterval = 5 * time.Second

// Routing says how the host routes for the subnets of its addresses.
type Routing struct {
	Expose     func(hostnet.Exposure) error // applies the addresses
	Masquerade bool
	Local      func() []netip.Addr                            // see hostnet.Exposure; may be nil
	Routes     func() ([]hostnet.Route, hostnet.Restrictions) // likewise
	Workloads  func() []netip.Addr                            // likewise
	// Lifted returns those fields of hostnet.Restrictions. Unmasqueraded says that the user has turned masquerading
	// off for the host, or for one of its addresses. Lifted may be nil.
	Lifted func(unmasqueraded bool) (lifted, inboundOnly bool)
	// Underlay is [Underlay.Find]. The Set makes one call at a time. It may be nil.
	Underlay func(context.Context, []netip.Prefix) []netip.Addr
}

func (r Routing) underlay(ctx context.Context, own []netip.Prefix) []netip.Addr {
	if r.Underlay == nil {
		return nil
	}
	return r.Underlay(ctx, own)
}

// Start applies the stored addresses. It must be called before the Set is changed.
func (e *Set) Start(r Routing) {
	e.routing = r
	e.update(context.Background())
}

// Run keeps the routes to the underlay up to date until ctx is canceled.
func (e *Set) Run(ctx context.Context) error {
	for backoff.Sleep(ctx, backoff.UntilTick(underlayInterval)) == nil {
		e.update(ctx)
	}
	return nil
}

func (e *Set) update(ctx context.Context) {
	e.changing.Lock()
	defer e.changing.Unlock()
	e.underlay = e.routing.underlay(ctx, e.Addresses())
	_ = e.apply(e.list) // the host retries, and reports the error in its status
}

// Refresh applies the current results of Routing.Local, Routes, Workloads and Lifted.
func (e *Set) Refresh() error {
	e.applying.Lock() // not changing, whose holder may be waiting for a DNS server
	defer e.applying.Unlock()
	return e.expose()
}

// Withhold takes the addresses in the range off the bridge, because other hosts may allocate them from now on.
// They stay stored, and return when a later run has claimed or replaced them.
func (e *Set) Withhold() error {
	e.changing.Lock()
	e.withheld = slices.DeleteFunc(e.Addresses(), func(addr netip.Prefix) bool { return !e.within.Contains(addr.Addr()) })
	err := e.apply(e.list) // even if the disk is full
	e.changing.Unlock()

	return errors.Join(err, e.setReleased(true))
}

// setReleased marks or unmarks all addresses in the range.
func (e *Set) setReleased(released bool) error {
	return e.change(func(list []exposure) []exposure {
		for i, x := range list {
			list[i].Released = released && e.within.Contains(x.Address.Addr())
		}
		return list
	})
}

// release puts the withheld addresses that are still configured on the bridge.
func (e *Set) release() error {
	if slices.ContainsFunc(e.Addresses(), e.isReleased) {
		if err := e.setReleased(false); err != nil {
			return err
		}
	}

	e.changing.Lock()
	defer e.changing.Unlock()
	if len(e.withheld) == 0 {
		return nil
	}
	e.withheld = nil
	return e.apply(e.list)
}

// apply configures the host. The caller must hold e.changing.
func (e *Set) apply(list []exposure) error {
	r := e.routing
	list = slices.DeleteFunc(slices.Clone(list), func(x exposure) bool { return slices.Contains(e.withheld, x.Address) })
	want := hostnet.Exposure{Addresses: addressesOf(list), Masquerade: r.Masquerade, Underlay: e.underlay}
	for _, x := range list {
		if x.Routed {
			want.Routed = append(want.Routed, x.Address.Masked())
		}
	}
	e.applying.Lock()
	defer e.applying.Unlock()
	e.applied = want
	return e.expose()
}

// expose completes the last result of apply, and passes it to the host. The caller must hold e.applying.
func (e *Set) expose() error {
	r, want := e.routing, e.applied
	if r.Local != nil {
		want.Local = r.Local()
	}
	if r.Routes != nil {
		want.Routes, want.Restrictions = r.Routes()
	}
	if r.Lifted != nil {
		want.Restrictions.Lifted, want.Restrictions.InboundOnly = r.Lifted(!want.Masquerade || len(want.Routed) > 0)
	}
	if r.Workloads != nil {
		want.Workloads = r.Workloads()
	}
	return r.Expose(want)
}
