// Package dataplane assembles the parts of a node that forward frames in the kernel: the datapath, its encryption
// and the eBPF shortcut.
package dataplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Config configures a Plane.
type Config struct {
	Self     peer.Name
	Host     machine.Host // closed by the Plane
	Encrypt  bool         // the mesh has a password
	Trusted  Subnets      // the mesh's trusted subnets
	ESP      ipsec.Kernel // nil selects the real kernel
	Datapath fastdp.Config
	Shortcut *shortcut.Config // nil turns the shortcut off
	Log      *slog.Logger
}

// Subnets is a set of addresses.
type Subnets []netip.Prefix

// Contains reports whether one of the subnets contains an address.
func (s Subnets) Contains(addr netip.Addr) bool {
	return slices.ContainsFunc(s, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Plane forwards frames in the kernel, as far as the host's mode allows.
type Plane struct {
	Forwarder *vswitch.Forwarder // the switch must use it too
	Datapath  *fastdp.Datapath   // nil if the kernel does not forward frames
	Protector *ipsec.Protector   // nil if the kernel does not encrypt
	Shortcut  *shortcut.Shortcut // nil if it is off, or the mode has no use for it
	Fallback  string             // why encrypted links cannot use Datapath

	cfg  Config
	xfrm *ipsec.XFRM // used by Protector, unless Config.ESP is set
}

// Open builds the plane. If it fails, it closes the host.
func Open(c Config) (*Plane, error) {
	p := &Plane{cfg: c, Forwarder: vswitch.NewForwarder(c.Self)}
	if err := p.build(); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

func (p *Plane) build() (err error) {
	mode := p.cfg.Host.Status().Mode
	if mode == hostnet.ModeBridge {
		return nil
	}
	if err := p.buildProtector(mode); err != nil {
		return err
	}
	c := p.cfg.Datapath
	c.Forwarder = p.Forwarder
	if p.Protector != nil {
		c.Protector = p.Protector
	}
	if p.cfg.Shortcut != nil && mode == hostnet.ModeBridgedVXLAN {
		config := *p.cfg.Shortcut
		config.Log = p.cfg.Log
		if p.Shortcut, err = shortcut.New(config); err != nil {
			return err
		}
		c.Shortcut = p.Shortcut
	}
	p.Datapath, err = p.cfg.Host.NewDatapath(c)
	return err
}

// Overlays returns the kernel's overlays, if there are any.
func (p *Plane) Overlays() []overlay.Overlay {
	if p.Datapath == nil {
		return nil
	}
	return p.Datapath.Overlays()
}

// Limit returns how long the tunnels of an absent daemon are kept. See [fastdp.Config.Hold].
func (p *Plane) Limit() time.Duration { return max(cmp.Or(p.cfg.Datapath.Hold, fastdp.DefaultHold), 0) }

// Start passes the Run method of each part to service.
func (p *Plane) Start(service func(name string, run func(context.Context) error)) {
	if p.Protector != nil {
		service("encryption in the kernel", p.Protector.Run)
	}
	if p.Datapath != nil {
		service("datapath", p.Datapath.Run)
	}
	if p.Shortcut != nil {
		service("shortcut", p.Shortcut.Run)
	}
}

// CheckTunnels returns why kernel tunnels would carry no frames with these settings, or nil.
func CheckTunnels(encrypt bool, overlays []string, terms nodeext.Terms) error {
	if len(overlays) > 0 && !slices.ContainsFunc(overlays, func(name string) bool { return strings.HasPrefix(name, fastdp.Name) }) {
		return errors.New(terms.Of(nodeext.TermOverlays) + " lists no kernel overlay")
	}
	if encrypt {
		if err := ipsec.Probe(); err != nil {
			return fmt.Errorf("kernel cannot encrypt tunnels: %w", err)
		}
	}
	return nil
}

// buildProtector creates the part that encrypts tunnels with ESP. If the kernel has no ESP, encrypted
// links use overlays in user space.
func (p *Plane) buildProtector(mode hostnet.Mode) error {
	if !p.cfg.Encrypt {
		return nil
	}
	if p.cfg.ESP != nil {
		return p.protectWith(p.cfg.ESP)
	}

	kernel, err := ipsec.OpenKernel()
	p.xfrm = kernel
	if err == nil && mode != hostnet.ModeBridgedVXLAN { // that mode has passed CheckTunnels
		err = ipsec.Probe()
	}
	if err != nil && mode == hostnet.ModeBridgedVXLAN {
		return err // without a Protector, the VXLAN device would accept plaintext
	}
	if err != nil {
		p.cfg.Log.Warn("kernel cannot encrypt tunnels, falling back to sleeve", "err", err)
		p.Fallback = "kernel cannot encrypt tunnels: " + err.Error()
		p.cfg.Datapath.ProtectorErr = err
		// The flows of a previous run without a password would otherwise be adopted.
		return wiring.RemoveTunnels(p.cfg.Host.Status().Datapath)
	}
	return p.protectWith(kernel)
}

func (p *Plane) protectWith(kernel ipsec.Kernel) (err error) {
	p.Protector, err = ipsec.New(ipsec.Config{Kernel: kernel, Trusted: p.cfg.Trusted, Log: p.cfg.Log})
	return err
}

// removed reports whether a datapath is known to be gone, and its tunnels with it.
func removed(datapath string) bool {
	exists, err := device.Exists(datapath)
	return !exists && err == nil
}

// Close closes the host. It removes the encryption only if the tunnels were removed. Otherwise both stay for the
// next run.
func (p *Plane) Close() error {
	errs := []error{p.cfg.Host.Close()}
	if p.Protector != nil && p.xfrm != nil && removed(p.cfg.Host.Status().Datapath) {
		for _, port := range p.Protector.Status().Ports { // including tunnels to peers with a different port
			errs = append(errs, p.Protector.Release(port))
		}
	}
	if p.xfrm != nil {
		errs = append(errs, p.xfrm.Close())
	}
	return errors.Join(errs...)
}
