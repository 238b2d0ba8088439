package fastdp

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// Name is "fastdp", the handshake name of the overlay that Weave Net 2.8 supports.
	Name = "fastdp"

	nameV2 = "fastdp2"
)

var (
	// ErrNoAddress is wrapped by the error from Prepare if no tunnel is possible between the
	// addresses of the connection.
	ErrNoAddress = errors.New("no usable addresses for a tunnel")
	// ErrNoProtector is wrapped by the error from Prepare if the connection requires encryption and
	// there is no [Protector].
	ErrNoProtector = errors.New("kernel encryption is not configured")
	// ErrSuperseded is wrapped by the error from Prepare for "fastdp" if the connection already has
	// a "fastdp2" link.
	ErrSuperseded = errors.New("fastdp2 is used instead")
)

// Overlays returns the datapath's overlays in order of preference, for [vswitch.SwitchConfig]. They
// share the tunnels, so a connection gets a link from only one of them.
//
// The first is "fastdp2", for Overweave peers. It detects failures within a second, measures the
// path MTU, tests offloads and supports IPv6. The second is "fastdp", which Weave Net 2.8 also
// supports.
func (d *Datapath) Overlays() []overlay.Overlay {
	return []overlay.Overlay{&tunnels{d: d, name: nameV2}, &tunnels{d: d, name: Name}}
}

// Overlay returns only the "fastdp" overlay, for a peer that should behave like Weave Net 2.8.
func (d *Datapath) Overlay() overlay.Overlay { return d.Overlays()[1] }

// tunnels is one overlay of a datapath.
type tunnels struct {
	d    *Datapath
	name string
}

var (
	_ vswitch.DatapathOverlay = (*tunnels)(nil)
	_ overlay.GuardedOverlay  = (*tunnels)(nil)
	_ overlay.PortedOverlay   = (*tunnels)(nil)
)

// Name implements [overlay.Overlay].
func (o *tunnels) Name() string { return o.name }

// Forwarder implements [vswitch.DatapathOverlay].
func (o *tunnels) Forwarder() *vswitch.Forwarder { return o.d.cfg.Forwarder }

// MeshPort implements [overlay.PortedOverlay].
func (o *tunnels) MeshPort() uint16 { return o.d.cfg.Port - 1 }

// Unguarded reports that the VXLAN device of a bridge is open. Open vSwitch needs no such warning, because
// it accepts only the frames of a link, and encrypted connections get no link without a Protector.
func (o *tunnels) Unguarded() error {
	if c := &o.d.cfg; c.Bridge != "" && c.Protector == nil {
		return fmt.Errorf("UDP port %d is open for unencrypted VXLAN packets; use tunnels.Carrier, or set fastdp.Config.Protector", c.Port)
	}
	return nil
}

// Prepare implements [overlay.Overlay].
func (o *tunnels) Prepare(p overlay.Params) (overlay.Link, error) {
	outer := translate.Outer{Src: p.Local.Addr().Unmap(), Dst: p.RemoteAddr.Addr().Unmap()}
	if err := o.check(p, outer); err != nil {
		return nil, fmt.Errorf("fastdp: %w", err)
	}
	udp := o.d.cfg.Port
	if p.Outbound {
		udp = p.RemoteAddr.Port() + 1
	}
	l := newLink(o.d, o.name, p, outer, udp)
	if o.name == nameV2 {
		o.d.preferred.Update(func(m map[uint64]bool) { m[p.ConnUID] = true })
	}
	o.d.driver.AcquireTunnel(udp)
	if o.name == nameV2 && p.FastFailover {
		return probedLink{l}, nil
	}
	return l, nil
}

// check returns an error if the overlay cannot provide a link for a connection.
func (o *tunnels) check(p overlay.Params, outer translate.Outer) error {
	switch {
	case p.Self != o.d.cfg.Self || !p.Remote.IsValid() || p.Remote == p.Self:
		return fmt.Errorf("link from %s to %s: %w", p.Self, p.Remote, peer.ErrInvalidName)
	case p.SendControl == nil || p.Report == nil || p.Receive == nil:
		return errors.New("link parameters lack SendControl, Report or Receive")
	case !outer.Src.IsValid() || !outer.Dst.IsValid() || outer.Src.Is4() != outer.Dst.Is4() || outer.Dst.IsUnspecified() || outer.Src.IsUnspecified():
		return fmt.Errorf("%w: %s and %s", ErrNoAddress, outer.Src, outer.Dst)
	case outer.Src.Zone() != "" || outer.Dst.Zone() != "":
		return fmt.Errorf("%w: %s and %s: kernel tunnels do not support IPv6 zones", ErrNoAddress, outer.Src, outer.Dst)
	case p.Outbound && (p.RemoteAddr.Port() == 0 || p.RemoteAddr.Port() == 65535):
		return fmt.Errorf("%w: port %d", ErrNoAddress, p.RemoteAddr.Port())
	case o.d.cfg.Bridge != "" && (outer.Src == outer.Dst || outer.Dst.IsLoopback()):
		return fmt.Errorf("%w: %s is this host", ErrNoAddress, outer.Dst)
	case p.Key != nil && o.d.cfg.Protector == nil:
		if cause := o.d.cfg.ProtectorErr; cause != nil {
			return fmt.Errorf("%w: %w", ErrNoProtector, cause)
		}
		return ErrNoProtector
	case outer.Src.Is6() && o.name == Name:
		return fmt.Errorf("%w: %s: IPv4 only", ErrNoAddress, outer.Src)
	case o.name == Name && o.d.preferred.Get(p.ConnUID):
		return ErrSuperseded
	}
	return nil
}
