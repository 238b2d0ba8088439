package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// An Attachment asks for a port. Its fields have the same meaning as in hostnet.Attachment.
type Attachment struct {
	// Link describes the devices. The Host adds the bridge, the MTUs and the callbacks.
	Link device.Attachment

	Network         netip.Prefix
	DefaultNetwork  bool
	AllowAddresses  []netip.Prefix
	Router          bool
	Exposed         bool
	NoDefaultGuards bool
	IngressQdisc    bool
	Protect         func() error
}

// maxAllowed limits Attachment.AllowAddresses, because a port's filter compares them one by one.
const maxAllowed = 32

// CheckAllowed returns an error if a.AllowAddresses is invalid.
func (a Attachment) CheckAllowed() error {
	switch {
	case len(a.AllowAddresses) > maxAllowed:
		return fmt.Errorf("attach %s: %d allowed addresses exceed the limit of %d; allow a subnet instead", a.Link.HostName, len(a.AllowAddresses), maxAllowed)
	case slices.ContainsFunc(a.AllowAddresses, func(p netip.Prefix) bool { return !p.IsValid() }):
		return fmt.Errorf("attach %s: invalid prefix in AllowAddresses", a.Link.HostName)
	}
	return nil
}

// Attach connects a container or a virtual machine, and returns its MAC address.
func (h *Host) Attach(ctx context.Context, a Attachment) (mac net.HardwareAddr, err error) {
	err = h.connect(ctx, a, func(to device.Attachment) (err error) {
		if a.Link.TAP {
			mac, err = device.AttachTAP(to)
			return err
		}
		if to.NetNS, err = namespace.Resolve(to.NetNS); err != nil {
			return err
		}
		done, err := device.Attach(ctx, to)
		mac = done.MAC
		return err
	})
	return mac, err
}

// Prepare is like Attach, but leaves the container's end of the veth pair on the host.
func (h *Host) Prepare(ctx context.Context, a Attachment) (mac net.HardwareAddr, err error) {
	if a.Link.TAP {
		return nil, fmt.Errorf("prepare %s: use Attach for a TAP device", a.Link.HostName)
	}
	err = h.connect(ctx, a, func(to device.Attachment) (err error) {
		mac, err = device.Prepare(to)
		return err
	})
	return mac, err
}

// If another program has just deleted the bridge, Attach waits this long for Run to recreate it.
const (
	bridgeRetries       = 20
	bridgeRetryInterval = 100 * time.Millisecond
)

// connect replaces the record of a port, applies the port's rules, and only then calls create with the settings
// for the link. If any of that fails, it restores the previous record.
func (h *Host) connect(ctx context.Context, a Attachment, create func(device.Attachment) error) (err error) {
	b := &h.bridge
	to := a.Link
	to.Bridge = b.Name
	to.Owner = b.Name
	to.MTU = b.MTU

	if err := cmp.Or(h.checkOpen(), to.Check(), a.CheckAllowed(), ctx.Err()); err != nil {
		return err
	}
	h.expectRun()
	if to.PortMTU, err = b.ReadPortMTU(); err != nil {
		return err
	}
	if b.Mode == wiring.ModeDirect {
		to.Join = func(port string) error { return h.ports.join(ctx, port) }
	}

	h.firstRule.Do(func() { _ = h.firewall.Check() }) // Status reports the errors
	h.followCluster()

	defer h.portChanged(to.HostName)
	p := h.ports.lock(to.HostName)
	defer h.ports.unlock(p)

	if to.Guest.Existing {
		if err := h.checkExisting(to, a.Network); err != nil {
			return err
		}
	}

	before := h.record(to.HostName)
	next, err := h.nextRecord(a, before)
	if err != nil {
		return err
	}
	if next.MAC != nil {
		to.MAC = next.MAC
	}

	to.Unprotect = h.gate.Unprotect
	to.Protect = func(index int) error {
		next.link.index = index
		h.ports.setLink(p, next.link)

		_, err := h.gate.Filter(to.HostName, index)
		if err == nil && a.Protect != nil {
			err = a.Protect()
		}
		if err != nil {
			return err
		}
		return h.serveDHCP(next, index)
	}

	if err = h.setRecord(p, next); err == nil {
		err = h.onceBridgeExists(ctx, func() error { return create(to) })
	}
	if err == nil && before.Attached && before.link.hairpin != to.Hairpin && b.Mode != wiring.ModeDirect {
		err = device.SetHairpin(to.HostName, to.Hairpin) // create sets it only when the device joins the bridge
	}
	if err == nil {
		return nil
	}

	_ = h.setRecord(p, before) // Run retries
	if !before.Attached {
		err = errors.Join(err, h.ports.leave(context.WithoutCancel(ctx), p))
	}
	return err
}

// onceBridgeExists calls f, and repeats the call while the bridge is missing.
func (h *Host) onceBridgeExists(ctx context.Context, f func() error) error {
	err := f()
	for try := 0; try < bridgeRetries && errors.Is(err, device.ErrNoDevice); try++ {
		h.reconciler.Poke()
		if err = backoff.Sleep(ctx, bridgeRetryInterval); err == nil {
			err = f()
		}
	}
	return err
}

// Detach removes a port and its record.
func (h *Host) Detach(ctx context.Context, port string) error { return h.detach(ctx, port, false) }

// Release is like Detach for a port with an existing device. It never deletes a device, even if the Host has
// no record of the port.
func (h *Host) Release(ctx context.Context, port string) error { return h.detach(ctx, port, true) }

func (h *Host) detach(ctx context.Context, port string, existing bool) error {
	if err := cmp.Or(h.checkOpen(), device.CheckNames(port)); err != nil {
		return err
	}
	defer h.portChanged(port)
	p := h.ports.lock(port)
	defer h.ports.unlock(p)
	if err := h.removeDevice(ctx, p, existing || p.link.existing); err != nil {
		return err
	}
	_ = h.setRecord(p, record{Port: gate.Port{Name: port}}) // the rules of a missing port do no harm, and Run retries
	return nil
}

// Ports returns the sorted names of the attached ports whose devices exist.
func (h *Host) Ports() ([]string, error) {
	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	links, err := h.reconciler.Links()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(h.ports.names(), func(port string) bool { return !h.ports.link(port).existsIn(links, port) }), nil
}

func (h *Host) checkOpen() error {
	if h.closed.Load() {
		return fmt.Errorf("bridge %s: %w", h.cfg.Bridge, net.ErrClosed)
	}
	return nil
}
