// Package bareplane gives a router a switch and nothing else. It is for tests and measurements that run the
// switch and its overlays themselves, for example to stop them without an announcement.
package bareplane

import (
	"context"

	"github.com/overweave/overweave/mesh/vswitch"
)

// A Plane implements mesh.DataPlane.
type Plane struct{ sw *vswitch.Switch }

// Of returns the Plane of a switch.
func Of(sw *vswitch.Switch) Plane { return Plane{sw} }

// Switch implements mesh.DataPlane.
func (p Plane) Switch() *vswitch.Switch { return p.sw }

// Run runs only the mesh.
func (Plane) Run(ctx context.Context, mesh func(context.Context) error) error { return mesh(ctx) }
