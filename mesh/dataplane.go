package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A DataPlane carries the Ethernet frames of a router. Package mesh/dataplane builds one from a host and a list
// of overlays, so few programs implement this interface.
type DataPlane interface {
	// Switch returns the switch, for whose overlays the router sets up links.
	Switch() *vswitch.Switch
	// Run is called by [Router.Run], which returns its result. It runs the switch and the overlays, and must
	// call mesh exactly once, which runs the rest of the router until its context is done. If the data plane
	// fails, it cancels that context with the failure as the cause.
	Run(ctx context.Context, mesh func(context.Context) error) error
}

// Local returns the facts about this peer that its host and its overlays need.
func (r *Router) Local() overlay.Local {
	policy := r.keys.policy.Load()
	_, inMemory := r.cfg.Network.(InMemoryNetwork)

	return overlay.Local{
		Name:      r.cfg.Name,
		Listen:    r.cfg.Listen,
		Encrypted: len(policy.Passwords) > 0,
		Open:      len(policy.Passwords) == 0 || policy.Min == auth.None,
		Trusted:   slices.Clone(r.cfg.TrustedSubnets),
		Stored:    r.cfg.Store != nil,
		InMemory:  inMemory,
	}
}

// SetDataPlane gives the router its data plane, which [Router.Run] then runs too. Most programs call Attach in
// package mesh/dataplane instead. It must be called before Run, and only once. It fails if the switch belongs to
// another peer, if an overlay has another port than the mesh, or if an overlay accepts unencrypted frames although
// the mesh has a password.
//
// Without a data plane, connections count as established immediately, and Weave Net peers close their connections
// to this peer after a minute.
func (r *Router) SetDataPlane(p DataPlane) (err error) {
	sw := p.Switch()
	if err := r.checkSwitch(sw); err != nil {
		return fmt.Errorf("mesh: %w", err)
	}

	<-r.loop.Do(func() {
		switch {
		case r.running.Load():
			err = errors.New("mesh: the router is running already; attach the data plane before you call Router.Run")
		case r.plane != nil:
			err = errors.New("mesh: the router has a data plane already; list all overlays in one data plane")
		default:
			r.plane = p
			r.useSwitch(sw)
		}
	})
	return err
}

func (r *Router) checkSwitch(sw *vswitch.Switch) error {
	local := r.Local()
	if owner := sw.Forwarder().Self(); owner != local.Name {
		return fmt.Errorf("the switch belongs to peer %s, not to %s; take the name from Router.Local", owner, local.Name)
	}

	// If the router picks its own port, only its status can report a difference.
	if port := local.Listen.Port(); port != 0 {
		if err := sw.CheckPort(port); err != nil {
			return err
		}
	}

	if local.Encrypted {
		return sw.CheckEncryption()
	}
	return nil
}

// useSwitch must be called on the loop, before the router runs.
func (r *Router) useSwitch(sw *vswitch.Switch) {
	r.dataSwitch.Store(sw)

	// Without the direct paths of sessions, a sparse mesh would relay this peer's frames forever.
	if !sw.SupportsSessions() || r.cfg.NoDiscovery && r.cfg.Listen.IsValid() {
		r.planner.KeepFullMesh()
		r.routing.members.profile.Sparse = false
	}
}

// sw returns the switch, or nil if the router has no data plane.
func (c *core) sw() *vswitch.Switch { return c.dataSwitch.Load() }
