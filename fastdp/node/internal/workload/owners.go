package workload

import (
	"fmt"

	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// The owners in this file hold addresses for the node itself. Their prefix makes them overlayip.External.

// ExtraPrefix and the ID of an attachment form the owner of the addresses that a container has added
// to its interface by itself.
const ExtraPrefix = "weave:extra:"

// MovableID starts the owners of the addresses that this host holds for workloads on other hosts, and for their gateways.
const MovableID = "weave:movable"

// ServicePrefix starts the owners under which package ipam/network holds the virtual addresses of services.
const ServicePrefix = "weave:service:"

// CheckID returns an error if an attachment may not have the ID.
func CheckID(id string) error {
	if kind := overlayip.ParseOwner(id).Kind; kind == overlayip.Host || kind == overlayip.External {
		return fmt.Errorf("invalid ID %q: reserved for internal use", id)
	}
	return nil
}
