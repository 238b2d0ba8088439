// Package tunnels lets the kernel carry the frames of a data plane: in VXLAN, and inside ESP if the mesh has a
// password. Put a [Carrier] first in dataplane.Config.Carriers, and sleeve behind it for the peers that the
// kernel cannot reach:
//
//	Carriers: []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{}}
//
// The host's mode decides between Open vSwitch and a Linux bridge; see [hostnet.Mode]. The tunnels and their keys
// stay in the kernel when the program stops, and keep forwarding while it restarts.
package tunnels

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
)

// Carrier is the [dataplane.Carrier] for the overlays "fastdp2" and "fastdp". It needs a data plane whose Host is a
// [hostnet.Wiring], and a router with mesh.Config.Store. Its engine is an [*Engine]. The zero value is ready to use.
type Carrier struct {
	// Datapath tunes forwarding. The carrier and the host set the fields that connect the datapath to other parts.
	Datapath fastdp.Config
	// Shortcut, if not nil, lets frames bypass the bridge in [hostnet.ModeBridgedVXLAN]. Its Log is ignored.
	Shortcut *shortcut.Config
}

// An Engine holds the parts that a [Carrier] has built, so that a program can read their status. The data plane
// runs them.
type Engine struct {
	Datapath  *fastdp.Datapath   // nil in hostnet.ModeBridge
	Protector *ipsec.Protector   // nil if the kernel does not encrypt
	Shortcut  *shortcut.Shortcut // nil if it is off, or the mode has no use for it
	Fallback  string             // why encrypted links cannot use Datapath
}

// Encrypts returns true. On a kernel without ESP, encrypted links use the next carrier.
func (Carrier) Encrypts() bool { return true }

// Open implements [dataplane.Carrier].
func (c Carrier) Open(s dataplane.Setup) (dataplane.Engine, error) {
	host, ok := s.Host.(hostnet.Wiring)
	if !ok {
		return nil, errors.New("kernel tunnels need the devices of a host; set Config.Host to the result of hostnet.Open")
	}
	if err := checkPeer(s.Peer); err != nil {
		return nil, err
	}

	e := new(Engine)
	if err := e.build(c, host, s); err != nil {
		return nil, err
	}
	return e, nil
}

func checkPeer(local overlay.Local) error {
	switch {
	case !local.Stored:
		return errors.New("kernel tunnels survive a restart only if the peer keeps its identity; set mesh.Config.Store, for example to the result of state.Open")
	case local.Listen.IsValid() && local.Listen.Port() == 0:
		return errors.New("kernel tunnels need the port of the mesh; put it into mesh.Config.Listen, or set mesh.Config.Listener")
	}
	return nil
}

func (e *Engine) build(c Carrier, host hostnet.Wiring, s dataplane.Setup) (err error) {
	mode := host.Status().Mode
	if mode == hostnet.ModeBridge {
		return nil
	}

	config := c.Datapath
	config.Forwarder = s.Forwarder
	if s.Peer.Encrypted {
		if err := e.protect(&config, host, s); err != nil {
			return err
		}
	}

	if c.Shortcut != nil && mode == hostnet.ModeBridgedVXLAN {
		settings := *c.Shortcut
		settings.Log = s.Log
		if e.Shortcut, err = shortcut.New(settings); err != nil {
			return err
		}
		config.Shortcut = e.Shortcut
	}

	if e.Datapath, err = host.NewDatapath(config); err != nil {
		return err
	}
	if e.Fallback != "" {
		s.Log.Warn("kernel cannot encrypt tunnels, falling back to sleeve", "err", config.ProtectorErr)
	}
	return nil
}

// protect adds ESP to the configuration of a datapath, or the reason why the kernel has none. The host refuses
// such a datapath if it would accept plaintext.
func (e *Engine) protect(c *fastdp.Config, host hostnet.Wiring, s dataplane.Setup) error {
	kernel, err := host.OpenESP()
	if err != nil {
		e.Fallback = fmt.Sprint("kernel cannot encrypt tunnels: ", err)
		c.ProtectorErr = err
		return nil
	}

	e.Protector, err = ipsec.New(ipsec.Config{Kernel: kernel, Trusted: subnets(s.Peer.Trusted), Log: s.Log})
	c.Protector = e.Protector
	return err
}

// subnets is a set of addresses.
type subnets []netip.Prefix

func (s subnets) Contains(addr netip.Addr) bool {
	return slices.ContainsFunc(s, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Overlays implements [dataplane.Engine].
func (e *Engine) Overlays() []overlay.Overlay {
	if e.Datapath == nil {
		return nil
	}
	return e.Datapath.Overlays()
}

// Run implements [dataplane.Engine].
func (e *Engine) Run(ctx context.Context) error {
	if ctx.Err() != nil {
		return nil // a start that has failed must leave the tunnels of the previous run alone
	}

	parts := group.New(ctx)
	if e.Protector != nil {
		parts.Service("encryption in the kernel", e.Protector.Run)
	}
	if e.Datapath != nil {
		parts.Service("datapath", e.Datapath.Run)
	}
	if e.Shortcut != nil {
		parts.Service("shortcut", e.Shortcut.Run)
	}

	<-parts.Context().Done()
	return parts.Wait()
}
