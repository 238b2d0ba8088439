// Package hooks declares the result of vswitch.Forwarder.Hooks.
package hooks

import (
	"github.com/overweave/overweave/internal/link/floodfilter"
	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/internal/link/retained"
)

// A Set holds the parts of a Forwarder that only Overweave's kernel datapath and compositions use.
// No field is nil.
type Set struct {
	Retained retained.Tables     // compares the tunnels that outlive their links with other paths
	Floods   *floodsplit.Table   // divides flooding between the kernel and the switch
	Filters  floodfilter.Filters // spares leaves the flooded frames that they do not need
}
